//! An embedded server for programs and tests that run in a single process.

use std::sync::Arc;

use ochre_server::Ochre;
use tokio::sync::OnceCell;

use crate::error::Result;
use crate::kit::{Kit, KitBuilder};

impl Kit {
    /// Connects to an in-process Ochre server, started by the first call and shared by later calls.
    /// It coordinates only this process, and its data is lost on exit.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if the server cannot start.
    pub async fn embedded() -> Result<Kit> {
        Kit::builder().embedded().await
    }
}

impl KitBuilder {
    /// Like [`Kit::embedded`], with these settings.
    ///
    /// # Errors
    /// [`Error::Server`](crate::Error::Server) if the server cannot start.
    pub async fn embedded(self) -> Result<Kit> {
        static SERVER: OnceCell<Arc<Ochre>> = OnceCell::const_new();
        let start = || async {
            // Startup blocks briefly.
            let started = tokio::task::spawn_blocking(Ochre::start).await;
            let started = started.map_err(std::io::Error::other).and_then(|server| server);
            started.map(Arc::new).map_err(redis::RedisError::from)
        };
        self.connect(SERVER.get_or_try_init(start).await?.url()).await
    }
}
