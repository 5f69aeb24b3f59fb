//! Lays out one tree of `bin` and `share`, and packs it as an archive, a Debian package and an image.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{FEATURES, PROGRAMS, SERVER_NAMES, Target, VERSION, book, copy, manual, write};
use crate::{cargo, output_of, root, succeed};

/// The name of the tree, and of its archive without the extension.
pub(super) fn name(target: Target) -> String {
    format!("ochre-{VERSION}-linux-{}", target.0)
}

/// Makes the tree and its archive, and returns the tree.
pub(super) fn archive(
    target: Target,
    programs: &Path,
    work: &Path,
    dist: &Path,
) -> Result<PathBuf> {
    let name = name(target);
    let tree = work.join(&name);
    let doc = work.join(&name).join("share/doc/ochre");
    for program in PROGRAMS {
        let path = tree.join("bin").join(program);
        copy(programs.join(program), &path)?;
        // The names of functions stay, for the report of a crash.
        succeed(target.strip().arg("--strip-debug").arg(path))?;
    }
    for name in &SERVER_NAMES {
        symlink("ochre-server", tree.join("bin").join(name))?;
    }
    manual::add(target, &tree)?;
    book::copy_pages(&doc)?;
    for file in ["LICENSE-APACHE", "LICENSE-MIT"] {
        copy(file, &doc.join(file))?;
    }
    for file in ["ochre.conf", "sentinel.conf", "systemd", "prometheus", "grafana"] {
        copy(format!("packaging/{file}"), &doc.join("examples").join(file))?;
    }
    write(&doc.join("THIRD-PARTY"), &notices(target)?)?;
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--sort=name", "-czf"]);
    succeed(tar.arg(dist.join(format!("{name}.tar.gz"))).arg(&name).current_dir(work))?;
    Ok(tree)
}

/// The licence files of all linked crates. Crates with the same text share one entry.
fn notices(target: Target) -> Result<String> {
    let mut tree = cargo::command("tree --edges normal --prefix none --format {p} --locked");
    tree.args(PROGRAMS.iter().flat_map(|it| ["--package", it]));
    let crates = output_of(tree.args(["--features", FEATURES, "--target", &target.triple()]))?;
    let mut metadata = cargo::command("metadata --format-version 1 --all-features --locked");
    let metadata = output_of(metadata.args(["--filter-platform", &target.triple()]))?;
    let manifests =
        metadata.split("\"manifest_path\":\"").skip(1).filter_map(|it| it.split('"').next());
    let fonts = fs::read_to_string(root().join("crates/console/LICENSE-FONTS"))?;
    let mut users = BTreeMap::from([(fonts, vec!["the console's fonts".to_owned()])]);
    for dir in manifests.filter_map(|manifest| Path::new(manifest).parent()) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if crates.lines().any(|line| line.replace(" v", "-").split(' ').next() == Some(&name)) {
            let mut find = Command::new("find");
            let kinds =
                ["-type", "f", "(", "-iname", "licen[cs]e*", "-o", "-name", "COPYING*", ")"];
            for file in output_of(find.arg(dir).args(["-maxdepth", "2"]).args(kinds))?.lines() {
                let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
                users.entry(text).or_default().push(name.clone());
            }
        }
    }
    let entry = |(text, names): (String, Vec<_>)| format!("==== {}\n\n{text}\n", names.join(", "));
    Ok(users.into_iter().map(entry).collect())
}

pub(super) fn debian(target: Target, tree: &Path, work: &Path, dist: &Path) -> Result<()> {
    let top = work.join("debian");
    let doc = work.join("debian/usr/share/doc/ochre");
    copy(tree, &top.join("usr"))?;
    for (from, to) in [
        ("ochre.conf", "etc/ochre/ochre.conf"),
        ("sentinel.conf", "etc/ochre/sentinel.conf"),
        ("systemd", "lib/systemd/system"),
        ("debian/copyright", "usr/share/doc/ochre/copyright"),
        ("debian/lintian-overrides", "usr/share/lintian/overrides/ochre"),
    ] {
        copy(format!("packaging/{from}"), &top.join(to))?;
    }
    for file in ["conffiles", "postinst", "prerm", "postrm"] {
        copy(format!("packaging/debian/{file}"), &top.join("DEBIAN").join(file))?;
    }
    fs::create_dir_all(top.join("var/lib/ochre"))?;
    fs::remove_file(doc.join("LICENSE-APACHE"))?;
    symlink("../../common-licenses/Apache-2.0", doc.join("LICENSE-APACHE"))?;
    fs::remove_dir_all(doc.join("examples/systemd"))?;
    let date = output_of(Command::new("date").arg("--rfc-email"))?;
    let control = fs::read_to_string(root().join("packaging/debian/control"))?;
    let maintainer = control.lines().find_map(|line| line.strip_prefix("Maintainer: "));
    let maintainer = maintainer.context("the control file has no maintainer")?;
    let entry = format!(
        "ochre ({VERSION}) stable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- {maintainer}  {date}"
    );
    write(&doc.join("changelog"), &entry)?;
    let man = top.join("usr/share/man/man1");
    for name in SERVER_NAMES {
        fs::remove_file(man.join(format!("{name}.1")))?;
        symlink("ochre-server.1.gz", man.join(format!("{name}.1.gz")))?;
    }
    let pages = PROGRAMS.map(|program| man.join(format!("{program}.1")));
    succeed(Command::new("gzip").arg("-9n").args(pages).arg(doc.join("changelog")))?;
    let size = output_of(Command::new("du").arg("-sk").arg(&top))?;
    let control = control
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", target.debian_name())
        .replace("@KILOBYTES@", size.split('\t').next().unwrap_or_default());
    write(&top.join("DEBIAN/control"), &control)?;
    succeed(Command::new("dpkg-deb").args(["--root-owner-group", "--build"]).arg(top).arg(dist))
}

/// Makes the directory `image`, in which the container file can be built.
pub(super) fn image(tree: &Path, dist: &Path) -> Result<()> {
    let context = dist.join("image");
    let top = dist.join("image/root");
    copy("packaging/container", &context)?;
    let bin = top.join("usr/local/bin");
    copy(tree.join("bin"), &bin)?;
    symlink("ochre-server", bin.join("ochre-entrypoint"))?;
    for name in PROGRAMS.iter().chain(&SERVER_NAMES) {
        for family in ["redis", "valkey"] {
            symlink(name, bin.join(name.replace("ochre", family)))?;
        }
    }
    for file in ["LICENSE-APACHE", "LICENSE-MIT", "THIRD-PARTY"] {
        copy(tree.join("share/doc/ochre").join(file), &top.join("usr/share/doc/ochre").join(file))?;
    }
    // Backups in object stores, and the client with --tls, verify their servers.
    copy("/etc/ssl/certs/ca-certificates.crt", &top.join("etc/ssl/certs/ca-certificates.crt"))?;
    write(&top.join("etc/passwd"), "ochre:x:999:999::/data:/nonexistent\n")?;
    write(&top.join("etc/group"), "ochre:x:999:\n")?;
    fs::create_dir_all(context.join("data"))?;
    fs::create_dir_all(top.join("tmp"))?;
    Ok(fs::set_permissions(top.join("tmp"), PermissionsExt::from_mode(0o1777))?)
}
