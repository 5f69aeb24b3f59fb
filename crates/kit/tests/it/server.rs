//! The test server: embedded Ochre, or Redis or Valkey in a child process.

use ochre_server::Ochre;
use ochre_testkit::{Client, NO_PASSWORD, Program};

/// A server for one test, stopped on drop.
pub(crate) struct Server {
    port: u16,
    running: Option<Running>,
}

enum Running {
    Embedded(Ochre),
    Peer(ochre_testkit::Server),
}

/// The program that `OCHRE_KIT_SERVER` names.
pub(crate) fn program() -> Program {
    match std::env::var("OCHRE_KIT_SERVER").as_deref() {
        Ok("redis7") => Program::Redis7,
        Ok("valkey9") => Program::Valkey9,
        Ok("redis8") => Program::Redis8,
        _ => Program::Ochre,
    }
}

impl Server {
    /// Starts an empty server.
    pub(crate) fn start() -> Server {
        let program = program();
        if program == Program::Ochre {
            return Server::embedded();
        }
        let peer = ochre_testkit::Server::start(&program, &NO_PASSWORD);
        Server { port: peer.port(), running: Some(Running::Peer(peer)) }
    }

    fn embedded() -> Server {
        let started = Ochre::start().and_then(|ochre| Ok((ochre.port()?, ochre)));
        match started {
            Ok((port, ochre)) => Server { port, running: Some(Running::Embedded(ochre)) },
            Err(error) => panic!("Ochre does not start: {error}"),
        }
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// Kills the server without notifying its clients.
    pub(crate) fn kill(&mut self) {
        match self.running.take() {
            Some(Running::Embedded(ochre)) => drop(ochre),
            Some(Running::Peer(mut peer)) => peer.kill(),
            None => {}
        }
    }
}
