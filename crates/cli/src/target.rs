//! The server to connect to, from the options that the client and the benchmark share.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ochre_net::client::{Client, Stream, is_silence, reason};
use ochre_net::tls::{self, Connector};

use crate::connection::Connection;
use crate::words::{Word, text};
use crate::{FLAVOR, Flavor, warn};

/// Time limit of a TLS handshake without `-t`.
const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
/// The silence after which the server is probed, as in redis-cli.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Files with the system's CA certificates, on Debian, Red Hat and others.
const SYSTEM_CAS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The part of the help that describes [`Target::take_option`].
pub const HELP: &str = "\
Connection:
  -h HOST                  The server's host. Default: 127.0.0.1.
  -p PORT                  The server's port. Default: 6379.
  -s PATH                  A unix socket, instead of host and port.
  -u URI                   redis://USER:PASSWORD@HOST:PORT/DB. Also valkey://, ochre://,
                           each with an s for TLS, and unix://PATH.
  -a, --pass PASSWORD      The password. Other users of the machine can see it here.
  --user NAME              The ACL user.
  -3                       Speak RESP3.
  -4, -6                   Prefer this version of IP.
  --mptcp                  Use Multipath TCP.
  --tls                    Use TLS. The certificate's chain and host name are checked.
  --cacert FILE            Trust these certificates instead of the system's, for any host name.
  --cacertdir DIRECTORY    Trust the certificates in this directory.
  --cert FILE, --key FILE  The client's certificate and its private key.
  --sni NAME               The server name to send, and to verify in place of the host.
  --insecure               Accept any certificate.
  --tls-ciphers LIST       The ciphers for TLS 1.2, separated by colons.
  --tls-ciphersuites LIST  The cipher suites for TLS 1.3.
";

/// The words of a command line that are not parsed yet.
pub struct Arguments {
    /// The remaining words.
    pub words: VecDeque<Word>,
    option: String,
}

impl Arguments {
    /// The arguments of this process, without its name.
    pub fn of_process() -> Arguments {
        Arguments::new(std::env::args_os().skip(1).map(OsStringExt::into_vec))
    }

    /// Arguments from a list.
    pub fn new(words: impl IntoIterator<Item = Word>) -> Arguments {
        Arguments { words: words.into_iter().collect(), option: String::new() }
    }

    /// Takes the next word if it begins with a dash. The first other word ends the options.
    pub fn next_option(&mut self) -> Option<String> {
        self.option = text(&self.words.pop_front_if(|word| word.starts_with(b"-"))?);
        Some(self.option.clone())
    }

    /// The error for the current option, if it is unknown or lacks its value.
    pub fn unrecognized(&self) -> anyhow::Error {
        anyhow!("Unrecognized option or bad number of args for: '{}'", self.option)
    }

    /// Takes the current option's value.
    pub fn value(&mut self) -> Result<Word> {
        self.words.pop_front().ok_or_else(|| self.unrecognized())
    }

    /// Takes the current option's value as a number or a text.
    pub fn parsed<T: FromStr>(&mut self) -> Result<T> {
        let value = text(&self.value()?);
        value.parse().map_err(|_| anyhow!("Invalid value for {}: '{value}'", self.option))
    }

    /// Takes the current option's value as seconds, with decimals.
    pub fn seconds(&mut self) -> Result<Duration> {
        let seconds = Duration::try_from_secs_f64(self.parsed::<f64>()?.min(1e9));
        seconds.map_err(|_| anyhow!("Invalid value for {}: it must not be negative", self.option))
    }

    /// Takes the current option's value as a path.
    pub fn path(&mut self) -> Result<PathBuf> {
        Ok(std::ffi::OsString::from_vec(self.value()?).into())
    }
}

/// A server, and the way to log in to it.
#[derive(Clone, Default)]
pub struct Target {
    /// A name or an address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// A unix socket, which replaces host and port.
    pub socket: Option<PathBuf>,
    /// The ACL user; `None` for the default user.
    pub user: Option<Word>,
    /// The password; `None` for no login.
    pub password: Option<Word>,
    /// The database to select.
    pub db: i64,
    /// Whether to switch to RESP3.
    pub resp3: bool,
    /// The name for CLIENT SETNAME.
    pub name: Option<Word>,
    /// The time limit for connecting; `None` for the system's.
    pub timeout: Option<Duration>,
    /// The longest silence while a reply is awaited; `None` for no limit.
    pub read_timeout: Option<Duration>,
    prefers_ipv6: Option<bool>,
    uses_mptcp: bool,
    uses_tls: bool,
    is_insecure: bool,
    sni: Option<String>,
    tls: tls::Options,
    /// The TLS connector. Built on first use, because reading the system's certificates takes
    /// milliseconds.
    connector: Arc<OnceLock<Connector>>,
}

impl Target {
    /// 127.0.0.1:6379, without a login.
    pub fn local() -> Target {
        Target { host: "127.0.0.1".into(), port: 6379, ..Target::default() }
    }

    /// Handles the current option if it is one of [`HELP`]. Returns whether it was.
    pub fn take_option(&mut self, option: &str, args: &mut Arguments) -> Result<bool> {
        match option {
            "-h" => self.host = args.parsed()?,
            "-p" => self.port = args.parsed()?,
            "-s" => self.socket = Some(args.path()?),
            "-u" => self.set_uri(&args.parsed::<String>()?)?,
            "-a" | "--pass" => self.password = Some(args.value()?),
            "--user" => self.user = Some(args.value()?),
            "-3" => self.resp3 = true,
            "-4" | "-6" => {
                let other = self.prefers_ipv6.replace(option == "-6");
                ensure!(other != Some(option == "-4"), "Options -4 and -6 are mutually exclusive.");
            }
            "--mptcp" => self.uses_mptcp = true,
            "--rdma" => bail!("--rdma is not available: this program has no RDMA"),
            "--tls" => self.uses_tls = true,
            "--insecure" => self.is_insecure = true,
            "--sni" => self.sni = Some(args.parsed()?),
            "--cacert" => self.tls.ca_file = Some(args.path()?),
            "--cacertdir" => self.tls.ca_dir = Some(args.path()?),
            "--cert" => self.tls.cert_file = Some(args.path()?),
            "--key" => self.tls.key_file = Some(args.path()?),
            "--tls-ciphers" => self.tls.ciphers = args.parsed()?,
            "--tls-ciphersuites" => self.tls.cipher_suites = args.parsed()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn set_uri(&mut self, uri: &str) -> Result<()> {
        let (scheme, rest) = uri.split_once("://").context("Invalid URI scheme")?;
        match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" | "ochre" => {}
            "rediss" | "valkeys" | "ochres" => self.uses_tls = true,
            "unix" => {
                self.socket = Some(rest.into());
                return Ok(());
            }
            _ => bail!("Invalid URI scheme"),
        }

        let (login, place) = rest.rsplit_once('@').map_or((None, rest), |(a, b)| (Some(a), b));
        if let Some(login) = login {
            let (user, password) = login.split_once(':').unwrap_or(("", login));
            self.user = Some(percent_decode(user)?).filter(|user| !user.is_empty());
            self.password = Some(percent_decode(password)?);
        }

        let (address, db) = place.split_once('/').unwrap_or((place, ""));
        // A colon inside brackets belongs to an IPv6 address.
        let (host, port) = match address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some((host, port)) => (host, port.parse().context("Invalid port in the URI")?),
            None => (address, self.port),
        };
        *self = self.at(if host.is_empty() { &self.host } else { host }, port);
        if !db.is_empty() {
            self.db = db.parse().context("Invalid database number in the URI")?;
        }
        Ok(())
    }

    /// Another server with the same login and certificates.
    pub fn at(&self, host: &str, port: u16) -> Target {
        Target { host: host.trim_matches(['[', ']']).into(), port, socket: None, ..self.clone() }
    }

    /// Like [`Target::at`], for `HOST:PORT`. An empty host means this target's host. A URI supplies
    /// its own credentials.
    pub fn at_address(&self, address: &str) -> Result<Target> {
        if address.contains("://") {
            let mut target =
                Target { uses_tls: false, user: None, password: None, port: 6379, ..self.clone() };
            target.set_uri(address)?;
            return Ok(target);
        }
        // CLUSTER NODES appends the bus port after an `@`.
        let parts = address.split('@').next().and_then(|address| address.rsplit_once(':'));
        let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) =
            parts.with_context(|| format!("Invalid address '{address}': use HOST:PORT"))?;
        Ok(self.at(if host.is_empty() { &self.host } else { host }, port))
    }

    /// `HOST:PORT`, or the socket's path.
    pub fn address(&self) -> String {
        match &self.socket {
            Some(path) => path.display().to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    /// Connects, logs in and selects the database.
    ///
    /// Under a peer's name, a refused login or database is only reported, as the peer does.
    pub fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::new(self.open()?, self);
        let mut setup = |name: &str, command: &[&[u8]]| -> Result<()> {
            let reply = connection.call(command)?;
            let Some(error) = reply.error() else { return Ok(()) };
            // A `primary-port` without a primary says so before it has read any command.
            ensure!(!error.starts_with(b"MASTERDOWN") || *FLAVOR != Flavor::Ochre, text(error));

            let line = format!("{name} failed: {}", text(error));
            // The peers' clients go on after any failure. But no command may run in another database.
            // After NOAUTH none does, and a login selects the database.
            let is_misled = command[0] == b"SELECT" && !error.starts_with(b"NOAUTH");
            ensure!(needs_no_login(error) || *FLAVOR != Flavor::Ochre && !is_misled, line);
            warn!("{line}");
            Ok(())
        };

        match (&self.user, &self.password) {
            (Some(user), Some(password)) => setup("AUTH", &[b"AUTH", user, password])?,
            (None, Some(password)) => setup("AUTH", &[b"AUTH", password])?,
            (_, None) => {}
        }

        if self.db != 0 {
            setup(&format!("SELECT {}", self.db), &[b"SELECT", self.db.to_string().as_bytes()])?;
        }
        if self.resp3 {
            setup("HELLO 3", &[b"HELLO", b"3"])?;
        }
        if let Some(name) = &self.name {
            setup("CLIENT SETNAME", &[b"CLIENT", b"SETNAME", name])?;
        }
        Ok(connection)
    }

    /// Opens a connection, and sends nothing on it.
    fn open(&self) -> Result<Client> {
        let connector =
            if self.uses_tls { Some(self.connector()?.for_host(&self.host)?) } else { None };
        let stream = match &self.socket {
            Some(path) => UnixStream::connect(path).map(|unix| Stream::Unix(unix.into())),
            None => self.open_tcp(connector.as_ref()),
        };
        stream.map(Client::new).map_err(|error| {
            let family = if *FLAVOR == Flavor::Valkey { "Valkey" } else { "Redis" };
            let why = reason(&error).replace("failed to lookup address information: ", "");
            anyhow!("Could not connect to {family} at {}: {why}", self.address())
        })
    }

    /// The host's addresses, the preferred ones first.
    pub(crate) fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = Vec::from_iter((&*self.host, self.port).to_socket_addrs()?);
        addresses.sort_by_key(|address| address.is_ipv6() != self.prefers_ipv6.unwrap_or(false));
        Ok(addresses)
    }

    fn open_tcp(&self, connector: Option<&Connector>) -> io::Result<Stream> {
        let mut result = Err(io::Error::other("the host has no address"));
        for address in self.resolve()? {
            result = self.dial(&address);
            if result.is_ok() {
                break;
            }
        }

        let tcp = result?;
        tcp.set_nodelay(true)?;
        let mut stream = Stream::new(tcp.into(), connector)?;
        stream.socket().set_keepalive(KEEPALIVE)?;

        if stream.is_tls() {
            let limit = self.timeout.unwrap_or(HANDSHAKE_MAX);
            let started = std::time::Instant::now();
            stream.socket().set_read_timeout(Some(limit))?;
            let check_timeout = || {
                if started.elapsed() < limit { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
            };
            stream.drive_handshake::<io::Error>(check_timeout).map_err(|error| {
                let why = if is_silence(&error) {
                    "no answer. Does the port use TLS?".into()
                } else {
                    reason(&error)
                };
                io::Error::other(format!("the TLS handshake failed: {why}"))
            })?;
        }
        Ok(stream)
    }

    fn dial(&self, address: &SocketAddr) -> io::Result<TcpStream> {
        use rustix::net::{AddressFamily, SocketType};
        if self.uses_mptcp {
            let protocol = ochre_os::platform::MPTCP.ok_or(io::ErrorKind::Unsupported)?;
            let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
            let socket = rustix::net::socket(family, SocketType::STREAM, Some(protocol))?;
            rustix::net::connect(&socket, address)?;
            return Ok(socket.into());
        }
        match self.timeout {
            Some(limit) => TcpStream::connect_timeout(address, limit),
            None => TcpStream::connect(address),
        }
    }

    fn connector(&self) -> Result<&Connector> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let mut options = self.tls.clone();
        ensure!(
            options.cert_file.is_some() == options.key_file.is_some(),
            "--cert and --key must be given together"
        );
        if options.ca_file.is_none() && options.ca_dir.is_none() && !self.is_insecure {
            let system = || SYSTEM_CAS.iter().map(PathBuf::from).find(|path| path.exists());
            let file = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(system);
            // A public authority signs certificates for anybody's own name.
            options.verifies_host = true;
            options.ca_file =
                Some(file.context("The system has no CA certificates: use --cacert")?);
        }
        let built =
            if self.is_insecure { Connector::insecure(&options) } else { Connector::new(&options) };
        let mut connector = built?.made;
        if let Some(name) = &self.sni {
            connector = connector.with_name(name)?;
        }
        Ok(self.connector.get_or_init(|| connector))
    }
}

fn percent_decode(encoded: &str) -> Result<Word> {
    let mut parts = encoded.split('%');
    let mut word = Word::from(parts.next().unwrap_or_default());
    for part in parts {
        let byte = part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        word.push(byte.context("Illegal character in URI encoding")?);
        word.extend(&part.as_bytes()[2..]);
    }
    Ok(word)
}

/// Whether an error only says that the server has no password. Sentinels often have none although their
/// servers have one.
pub(crate) fn needs_no_login(error: &[u8]) -> bool {
    error.starts_with(b"ERR AUTH <password> called without any")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_have_a_login_an_address_and_a_database() {
        let parse = |uri: &str| {
            let it = Target::local().at_address(uri).unwrap();
            let [user, password] =
                [&it.user, &it.password].map(|word| text(word.as_deref().unwrap_or(b"-")));
            format!("{user} {password} {} {} {}", it.address(), it.db, it.uses_tls)
        };
        assert_eq!(parse("redis://"), "- - 127.0.0.1:6379 0 false");
        assert_eq!(parse("valkeys://ann:a%40b:c@host:7/3"), "ann a@b:c host:7 3 true");
        assert_eq!(parse("ochre://:secret@[::1]"), "- secret ::1:6379 0 false");
        assert_eq!(parse("redis://secret@[::1]:9"), "- secret ::1:9 0 false");
        assert_eq!(parse("unix:///run/a.sock"), "- - /run/a.sock 0 false");
        for bad in ["http://a", "redis://a:x", "redis://%4@a", "redis://%é@a", "a"] {
            assert!(Target::local().at_address(bad).is_err(), "{bad}");
        }
    }
}
