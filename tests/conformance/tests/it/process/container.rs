//! The server within a container's limits. `packaging/check` tests the image itself.

use ochre_testkit::{Program, Server, TempDir};

#[test]
fn a_maxmemory_that_does_not_fit_is_logged() {
    const WARNING: &str = "The kernel may kill it";
    let server = Server::ochre(&["--maxmemory", "10mb"]);
    assert!(!server.log().contains(WARNING));
    server.client().line("CONFIG SET maxmemory 1000000gb");
    assert!(server.log().contains(WARNING));
    assert!(Server::ochre(&["--maxmemory", "1000000gb"]).log().contains(WARNING));
}

#[test]
fn the_initial_configuration_is_used_once() {
    let dir = TempDir::new("initial");
    let template = dir.join("template");
    let file = dir.join("ochre.conf");
    let variable = format!("OCHRE_INITIAL_CONFIG={}", template.display());
    for hz in [21, 22] {
        std::fs::write(&template, format!("hz {hz}\n")).unwrap();
        let prefix = ["env", "OCHRE_PROTECTED_MODE=no", &variable];
        let server = dir.run_behind(&prefix, &Program::Ochre, &[file.to_str().unwrap()]);
        assert_eq!(server.client().shown("CONFIG GET hz"), r#"["hz", "21"]"#);
        assert_eq!(
            server.client().shown("CONFIG GET protected-mode"),
            r#"["protected-mode", "no"]"#
        );
    }
}
