//! The shell in a real terminal: tmux, 60 columns wide.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use ochre_testkit::{Server, TempDir};

use crate::CLI;

struct Terminal {
    dir: TempDir,
    server: Server,
}

impl Terminal {
    fn open() -> Terminal {
        let terminal = Terminal {
            dir: TempDir::new("cli-tmux"),
            server: Server::ochre(&["--enable-debug-command", "yes"]),
        };
        let home = format!("HOME={}", terminal.dir.path().display());
        let client = [
            "env",
            &home,
            "LC_ALL=C.UTF-8",
            "REDISCLI_AUTH=sesame",
            CLI,
            "-p",
            &terminal.server.port().to_string(),
        ];
        terminal.tmux(
            &[&["-f", "/dev/null", "-u", "new-session", "-d", "-x", "60", "-y", "24"], &client[..]]
                .concat(),
        );
        terminal.shows(&["standalone master"]);
        terminal
    }

    fn tmux(&self, args: &[&str]) -> String {
        let output = Command::new("tmux")
            .arg("-S")
            .arg(self.dir.join("socket"))
            .args(args)
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Sends texts, and keys by their names in tmux.
    fn keys(&self, keys: &[&str]) -> &Terminal {
        self.tmux(&[&["send-keys"], keys].concat());
        self
    }

    /// Clears the screen, and enters a line.
    fn enter(&self, line: &str) -> &Terminal {
        self.keys(&["C-l", line, "Enter"])
    }

    #[track_caller]
    fn shows(&self, texts: &[&str]) -> &Terminal {
        let mut screen = String::new();
        for _ in 0..1500 {
            screen = self.tmux(&["capture-pane", "-p", "-J"]);
            if texts.iter().all(|text| screen.contains(text)) {
                return self;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("the screen lacks one of {texts:?}:\n{screen}");
    }

    /// Like `shows`, and waits until the editor has the terminal again.
    #[track_caller]
    fn answers(&self, texts: &[&str]) {
        self.shows(&[texts, &["standalone master"]].concat());
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

#[test]
#[ignore = "needs tmux: cargo xtask ci tools"]
fn typing_has_hints_completion_and_advice() {
    let terminal = Terminal::open();
    terminal.server.client().line("HSET 购物车:1 茶 2");
    terminal.keys(&["hgeta", "Tab"]).shows(&["> hgetall key"]);
    terminal.keys(&["购", "Tab"]).shows(&["> hgetall 购物车:1"]);
    terminal.keys(&["Enter"]).answers(&["1# \"茶\" => \"2\""]);
    terminal.enter("get 购物车:1").answers(&["WRONGTYPE", "购物车:1 is a hash; use HGET"]);
    terminal.enter("hgetal x").answers(&["Did you mean HGETALL?"]);
    terminal.enter(":peek 购物车:1").answers(&["hash, length 1, no TTL"]);
    terminal.enter("keys * | tr 1 7").answers(&["购物车:7"]);
    terminal.enter("auth sesame").answers(&["OK"]);
    let history = terminal.dir.join(".ochrecli_history");
    let saved = std::fs::read_to_string(&history).unwrap();
    assert!(saved.contains("get 购物车:1") && !saved.contains("sesame"), "{saved}");
    assert_eq!(history.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "needs tmux: cargo xtask ci tools"]
fn no_reply_controls_the_terminal() {
    let terminal = Terminal::open();
    let script = r#"eval "local s='\x1b]2;owned\x07' return {s,{ok=s},{err=s}}" 0"#;
    terminal.enter(script).answers(&[
        r#"1) "\x1b]2;owned\a""#,
        r"2) \x1b]2;owned\x07",
        r"3) (error) \x1b]2;",
    ]);
    assert!(!terminal.tmux(&["display-message", "-p", "#{pane_title}"]).contains("owned"));
}

#[test]
#[ignore = "needs tmux: cargo xtask ci tools"]
fn long_replies_are_paged_and_large_flushes_need_confirmation() {
    let terminal = Terminal::open();
    terminal.server.client().line("DEBUG POPULATE 100000");
    terminal
        .enter("flushall")
        .shows(&["concerns 100,000 keys"])
        .keys(&["n"])
        .answers(&["Not sent"]);
    terminal.enter("keys *").shows(&["KEYS concerns"]).keys(&["y"]).shows(&["99,978 more"]);
    terminal.keys(&["Space"]).shows(&["99,956 more"]).keys(&["q"]).answers(&["44) "]);
    terminal.enter("flushall").shows(&["FLUSHALL concerns"]).keys(&["y"]).answers(&["OK"]);
}

#[test]
#[ignore = "needs tmux: cargo xtask ci tools"]
fn ctrl_c_cancels_and_never_exits() {
    let terminal = Terminal::open();
    terminal.enter("blpop list 0").shows(&["Ctrl-C cancels"]).keys(&["C-c"]).answers(&["(nil)"]);
    terminal.enter("eval 'while true do end' 0").shows(&["Ctrl-C cancels"]).keys(&["C-c"]);
    terminal.shows(&["Send SCRIPT KILL?"]).keys(&["y"]).answers(&["killed"]);
    terminal.server.client().line("CLIENT PAUSE 600000 WRITE");
    terminal
        .enter("set a 1")
        .shows(&["Ctrl-C cancels"])
        .keys(&["C-c"])
        .shows(&["may go on", "not connected>"]);
    terminal.enter("subscribe news").answers(&["(subscribed mode)>"]);
    terminal.server.client().line("CLIENT UNPAUSE");
    terminal.keys(&["get half"]).shows(&["> get half"]).server.client().line("PUBLISH news hello");
    terminal.shows(&["3) \"hello\"", "> get half"]).keys(&["C-c"]);
    terminal.shows(&[&format!("{}>", terminal.server.port())]).enter("ping").answers(&["PONG"]);
}

#[test]
#[ignore = "needs tmux: cargo xtask ci tools"]
fn a_transaction_shows_its_commands_and_its_loss() {
    let terminal = Terminal::open();
    terminal.enter("multi").answers(&["(TX)>"]);
    terminal.enter("incr a").answers(&["QUEUED"]);
    terminal.enter("exec").answers(&["1) incr a", "   (integer) 1"]);
    terminal.enter("multi").answers(&["(TX)>"]);
    // The screen may still have shown the prompt of the first transaction.
    let killer = &mut terminal.server.client();
    ochre_testkit::raw::wait_until("MULTI has run", || {
        killer.shown("CLIENT LIST").contains("multi=0")
    });
    killer.line("CLIENT KILL TYPE normal");
    terminal.shows(&["transaction discarded: connection lost"]);
    terminal.enter("incr a").answers(&["was not sent"]);
    terminal.enter("incr a").answers(&["DISCARD ends it"]);
    terminal.enter("discard").answers(&["was not sent"]);
    terminal.enter("get a").answers(&["\"1\""]);
}
