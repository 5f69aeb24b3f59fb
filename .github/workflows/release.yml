# Publishes a release for a tag such as v0.1.0. docs/packages.md describes the files.
#
# The repository needs the variable IMAGE_REGISTRY, such as registry.example/team, and the secrets
# REGISTRY_USER and REGISTRY_PASSWORD. The image is then IMAGE_REGISTRY/ochre:VERSION.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  # The builds take hours, so a wrong tag or a missing setting is reported first.
  check:
    runs-on: ubuntu-latest
    env:
      IMAGE_REGISTRY: ${{ vars.IMAGE_REGISTRY }}
    steps:
      - uses: actions/checkout@v7
      - name: The tag names the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: The variable IMAGE_REGISTRY is set
        run: test -n "$IMAGE_REGISTRY"

  # Each processor builds for itself, because a build with a profile must run the server.
  build:
    needs: check
    strategy:
      matrix:
        include:
          - { platform: amd64, runner: ubuntu-24.04 }
          - { platform: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    container: rust:1.100-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo test
      - run: cargo xtask dist
      # An artifact keeps neither links nor modes, so the image's files travel in an archive.
      - run: tar -cf target/dist/image.tar -C target/dist image
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.platform }}
          path: |
            target/dist/ochre[-_]*
            target/dist/image.tar
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    env:
      IMAGE_REGISTRY: ${{ vars.IMAGE_REGISTRY }}
    steps:
      - uses: actions/download-artifact@v8
      - name: Log in at the registry
        env:
          USER_NAME: ${{ secrets.REGISTRY_USER }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: printenv PASSWORD | docker login "${IMAGE_REGISTRY%%/*}" --username "$USER_NAME" --password-stdin
      # The container file runs no command, so neither platform needs an emulator.
      - name: Push one image for both processors
        run: |
          image="$IMAGE_REGISTRY/ochre:${GITHUB_REF_NAME#v}"
          for platform in amd64 arm64; do
            tar -xpf "$platform/image.tar" -C "$platform"
            docker build --platform "linux/$platform" -t "$image-$platform" -f "$platform/image/Containerfile" "$platform/image"
            docker push "$image-$platform"
          done
          docker buildx imagetools create -t "$image" "$image-amd64" "$image-arm64"
      - name: Publish the packages with their checksums
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          mkdir release
          # Both builds have made the same chart.
          cp amd64/ochre[-_]* arm64/ochre-*.tar.gz arm64/ochre_*.deb release
          cd release
          sha256sum ochre[-_]* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Ochre ${GITHUB_REF_NAME#v}" \
            --notes "See CHANGELOG.md. The image is $IMAGE_REGISTRY/ochre:${GITHUB_REF_NAME#v}." ./*
