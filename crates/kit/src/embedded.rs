//! The server in this process, for programs and tests that name no other.

use std::sync::Arc;

use ochre_server::Ochre;
use tokio::sync::OnceCell;

use crate::error::Result;
use crate::kit::Kit;

impl Kit {
    /// Connects to an Ochre in this process, which the first call starts. All later calls share it. Its data
    /// ends with the process.
    pub async fn embedded() -> Result<Kit> {
        static SERVER: OnceCell<Arc<Ochre>> = OnceCell::const_new();
        let start = || async {
            // Startup blocks briefly.
            let started = tokio::task::spawn_blocking(Ochre::start).await;
            let started = started.map_err(std::io::Error::other).and_then(|server| server);
            started.map(Arc::new).map_err(redis::RedisError::from)
        };
        Kit::connect(SERVER.get_or_try_init(start).await?.url()).await
    }
}
