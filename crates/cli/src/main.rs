//! `ochre-cli`: see the library.

fn main() -> std::process::ExitCode {
    ochre_cli::finish(ochre_cli::run())
}
