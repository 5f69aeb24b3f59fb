//! Listening sockets: ports, addresses, Unix sockets, protected mode and keepalive: R2.2.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Stdio;

use ochre_testkit::oracle::Pair;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::tier::skip;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, free_port};

use super::launch::{Process, dir, ochre, value_of};
use crate::compat_of;

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn an_address_that_cannot_be_used_is_refused_as_in_redis() {
    // The requests name a port that differs in each run, so no transcript fits them.
    let mut pair = Pair::start_as(&Program::Redis7, &NO_PASSWORD, compat_of(&Program::Redis7));
    let blocker = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let busy = blocker.local_addr().unwrap().port().to_string();
    pair.run(&["CONFIG", "SET", "port", &busy], &[]);
    pair.run(&["CONFIG", "SET", "timeout", "77", "port", &busy], &[]);
    pair.run(&["CONFIG", "GET", "timeout"], &[]);
    pair.run(&["CONFIG", "SET", "bind", "192.0.2.77"], &[]);
    pair.run(&["CONFIG", "SET", "bind", "127.0.0.1 no.such.host.invalid"], &[]);
    pair.run(&["CONFIG", "SET", "bind", "127.0.0.1 192.0.2.77", "timeout", "5"], &[]);
    pair.run(&["CONFIG", "GET", "bind"], &[]);
    pair.run(&["CONFIG", "SET", "bind", "127.0.0.1 -192.0.2.77"], &[]);
    pair.run(&["CONFIG", "GET", "bind"], &[]);
    pair.finish();
}

#[test]
fn the_port_changes_while_the_server_runs() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &NO_PASSWORD);
        let name = server.name();
        let old = server.port();
        let new = free_port();
        let mut client = server.client();
        assert_eq!(client.shown(&format!("CONFIG SET port {new}")), "OK", "{name}");
        assert_eq!(Client::connect(new).shown("PING"), "PONG", "{name}");
        assert!(Client::try_connect(old).is_err(), "{name}");
        assert_eq!(client.info("server", "tcp_port"), new.to_string(), "{name}");
        // Existing connections survive the removal of all listeners.
        assert_eq!(client.shown("CONFIG SET port 0"), "OK", "{name}");
        assert!(Client::try_connect(new).is_err(), "{name}");
        assert_eq!(client.shown(&format!("CONFIG SET port {old}")), "OK", "{name}");
        assert_eq!(Client::connect(old).shown("PING"), "PONG", "{name}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn addresses_change_while_the_server_runs() {
    let options = ["--io-threads", "2", "--bind", "127.0.0.1", "127.0.0.2"];
    let server = Server::ochre(&[&NO_PASSWORD[..], &options].concat());
    let reaches = |host: &str| std::net::TcpStream::connect((host, server.port())).is_ok();
    assert!(reaches("127.0.0.1") && reaches("127.0.0.2") && !reaches("127.0.0.3"));
    let mut client = server.client();
    assert_eq!(client.shown("CONFIG SET bind \"*\""), "OK");
    assert!(reaches("127.0.0.3"));
    let listener = client.info("server", "listener0");
    assert_eq!(listener, format!("name=tcp,bind=*,port={}", server.port()));
    assert_eq!(client.shown("CONFIG SET bind 127.0.0.2"), "OK");
    assert!(reaches("127.0.0.2") && !reaches("127.0.0.1"));
    let error = "(err) ERR CONFIG SET failed (possibly related to argument 'bind') - \
                 Failed to bind to specified addresses.";
    assert_eq!(client.shown("CONFIG SET bind \"127.0.0.1 192.0.2.77\""), error);
    assert!(reaches("127.0.0.2") && !reaches("127.0.0.1"));
    assert_eq!(value_of(&mut client, "bind"), "127.0.0.2");
    // Use several connections, to cover event loops other than the accepting one.
    for turn in 0..8 {
        let mut other = wait_connect("127.0.0.2", server.port());
        let host = if turn % 2 == 0 { "127.0.0.2 127.0.0.4" } else { "127.0.0.2" };
        other.write_all(format!("CONFIG SET bind \"{host}\"\r\n").as_bytes()).unwrap();
        let mut reply = [0; 5];
        other.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"+OK\r\n");
        assert_eq!(reaches("127.0.0.4"), turn % 2 == 0);
    }
}

fn wait_connect(host: &str, port: u16) -> std::net::TcpStream {
    wait_for("it connects", || std::net::TcpStream::connect((host, port)).ok())
}

#[test]
fn a_server_removes_no_foreign_file_at_the_path_of_its_unix_socket() {
    let dir = ochre_testkit::TempDir::new("socket");
    let path = dir.join("s");
    let options = ["--unixsocket", "s"];
    let refuses = |why: &str| {
        let (code, log) = crate::persistence::loading::try_start(dir.path(), &options);
        assert!(code == Some(1) && log.contains(why), "{log}");
    };

    fs::write(&path, "data").unwrap();
    refuses("is not a socket");
    assert_eq!(fs::read(&path).unwrap(), b"data");
    fs::remove_file(&path).unwrap();

    let other = std::os::unix::net::UnixListener::bind(&path).unwrap();
    refuses("in use");
    drop(other);

    // Another program takes over the path while the server runs.
    let mut server = dir.server(&options);
    fs::remove_file(&path).unwrap();
    let _other = std::os::unix::net::UnixListener::bind(&path).unwrap();
    server.client().send(&["SHUTDOWN"]);
    assert_eq!(server.await_exit(), Some(0));
    assert!(path.exists());
}

#[test]
fn the_server_can_listen_on_a_unix_socket_alone() {
    let dir = dir();
    let path = dir.join("only.sock");
    let args = ["--port", "0", "--unixsocket", "only.sock", "--unixsocketperm", "740"];
    // A socket that a killed server left is replaced.
    for attempt in 0..2 {
        let mut process = Process {
            child: ochre(&dir, &args).stdout(Stdio::null()).spawn().unwrap(),
            dir: dir.join("none"),
        };
        wait_until("the socket is there", || {
            std::os::unix::net::UnixStream::connect(&path).is_ok()
        });
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o740);
        let mut client = Client::connect_unix(&path);
        assert_eq!(client.info("server", "tcp_port"), "0");
        assert!(client.shown("CLIENT INFO").contains(" addr=only.sock:0 "));
        if attempt == 1 {
            client.send(&["SHUTDOWN"]);
            assert_eq!(process.exit_code(), Some(0));
            assert!(!path.exists());
        }
    }
    drop(fs::remove_dir_all(dir));
}

/// A non-loopback address of this machine.
fn foreign_address() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Nothing is sent: the system only chooses the source address.
    socket.connect("198.51.100.1:9").ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_loopback() && !ip.is_unspecified()).then(|| ip.to_string())
}

#[test]
fn protected_mode_refuses_other_hosts() {
    let Some(host) = foreign_address() else {
        skip("this machine has only loopback addresses");
        return;
    };
    let first_bytes = |port: u16| {
        let mut stream = wait_connect(&host, port);
        // A refused connection may be closed before this arrives.
        let _ = stream.write_all(b"PING\r\n");
        let mut reply = [0; 7];
        stream.read_exact(&mut reply).unwrap();
        String::from_utf8_lossy(&reply).into_owned()
    };
    // An explicit `bind` does not disable protected mode, as in Redis since 7.0.
    let options = [&NO_PASSWORD[..], &["--bind", "127.0.0.1", &host]].concat();
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &options);
        assert_eq!(first_bytes(server.port()), "-DENIED", "{}", server.name());
        let mut client = server.client();
        client.line("CONFIG SET protected-mode no");
        assert_eq!(first_bytes(server.port()), "+PONG\r\n", "{}", server.name());
        client.line("CONFIG SET protected-mode yes requirepass secret");
        assert_eq!(first_bytes(server.port()), "-NOAUTH", "{}", server.name());
    }
}

/// The timer that the kernel runs for the server's end of a client's connection: its kind (02 is
/// keep-alive) and the hundredths of a second until it is due.
fn kernel_timer(client: &mut Client) -> Option<(String, u64)> {
    let info = client.cmd(&["CLIENT", "INFO"]);
    let info = String::from_utf8_lossy(info.bytes()?).into_owned();
    let port = |name: &str| -> Option<u16> {
        let word = info.split(' ').find_map(|word| word.strip_prefix(name))?;
        word.rsplit(':').next()?.parse().ok()
    };
    let theirs = format!(":{:04X}", port("addr=")?);
    let ours = format!(":{:04X}", port("laddr=")?);
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let found = fields.get(1)?.ends_with(&ours) && fields.get(2)?.ends_with(&theirs);
        let (kind, when) = fields.get(5)?.split_once(':')?;
        found.then(|| (kind.to_owned(), u64::from_str_radix(when, 16).unwrap_or(0)))
    })
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn keepalive_probes_are_on_unless_switched_off() {
    let server = Server::ochre(&[]);
    let timer_is = |seconds: Option<u64>| {
        let mut client = server.client();
        // Right after a reply the timer may be that of its acknowledgement.
        wait_until("the timer is as set", || {
            let Some((kind, when)) = kernel_timer(&mut client) else { return false };
            match seconds {
                Some(seconds) => kind == "02" && (seconds * 90..=seconds * 100).contains(&when),
                None => kind == "00",
            }
        });
    };
    timer_is(Some(300));
    server.client().line("CONFIG SET tcp-keepalive 70");
    timer_is(Some(70));
    server.client().line("CONFIG SET tcp-keepalive 0");
    timer_is(None);
}

#[test]
fn a_unix_socket_gets_its_group() {
    let id = |option| {
        let output = std::process::Command::new("id").arg(option).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    // Only root may choose a group that is not its own. Debian's `daemon` has the number 1.
    let (name, number) =
        if id("-u") == "0" { ("daemon".into(), "1".into()) } else { (id("-gn"), id("-g")) };
    let server = Server::ochre(&["--unixsocket", "socket", "--unixsocketgroup", &name]);
    assert_eq!(fs::metadata(server.dir().join("socket")).unwrap().gid().to_string(), number);
}
