//! The file `group.id`, which says that this data directory has lived in a group with `group-peers`.
//!
//! The file has two uses. A start without the list stops, because the node would be a second primary. And a
//! membership without the file has come with a backup, so it does not keep the nodes from founding a group.
//!
//! Failure: a damaged file still stops such a start. The node then counts as a resident of the group of its
//! data, because that only makes it wait.

use std::io;
use std::path::PathBuf;

use anyhow::ensure;
use ochre_config::Settings;
use ochre_disk as disk;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_os::sync::Mutex;
use ochre_replication::group::NodeId;

use crate::process::reason;

const NAME: &str = "group.id";

/// The owner of the file.
#[derive(Debug, Default)]
pub(crate) struct HomeFile {
    /// The group that the file names, if it exists.
    written: Mutex<Option<NodeId>>,
}

fn path(settings: &Settings) -> PathBuf {
    settings.dir.join(NAME)
}

/// Stops a start without `group-peers` on the files of a group.
pub(crate) fn check_before_load(settings: &Settings) -> anyhow::Result<()> {
    ensure!(
        !settings.group_peers.is_empty() || !disk::may_exist(&path(settings)),
        "The data in {} belongs to a group, but group-peers is not set, so this node could become a second \
         primary. Set it again. To end the group, then run ochre-cli --group leave. If the other nodes \
         are gone for good, delete the file {NAME}. Exiting.",
        settings.dir.display()
    );
    Ok(())
}

impl HomeFile {
    /// Tells the machine what the file says, after the data is loaded.
    pub(crate) fn start(&self, engine: &Engine) {
        let path = path(&engine.settings());
        if !disk::may_exist(&path) {
            return;
        }

        let stated = disk::read_text(&path).ok().and_then(|text| {
            let (name, copy) = text.trim_end().split_once(' ')?;
            NodeId::parse(name).filter(|_| name == copy)
        });
        let home = stated.or_else(|| engine.group.membership().map(|it| it.group));
        *self.written.lock() = Some(stated.unwrap_or(NodeId(0)));
        group::with(engine, |machine| machine.resume_home(home));
    }

    /// Brings the file up to date. It is removed once the node has no list any more.
    pub(crate) fn store(&self, engine: &Engine) -> io::Result<()> {
        let mut written = self.written.lock();
        let (has_list, home) = group::with(engine, |it| (it.is_self_electing(), it.home()));
        if home == *written || (has_list && home.is_none()) {
            return Ok(());
        }

        let path = path(&engine.settings());
        let result = match home {
            // The second copy of the name shows damage.
            Some(group) => disk::replace(&path, format!("{group} {group}\n").as_bytes()),
            None if disk::may_exist(&path) => disk::remove(&path),
            None => Ok(()),
        };
        result.map_err(|error| io::Error::other(format!("{NAME}: {}", reason(&error))))?;
        *written = home;
        Ok(())
    }
}
