//! The server process's end of the socket: a [`Disk`] that forwards each call.

use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixStream;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::message::Message;
use super::{SKIP_VARIABLE, SOCKET_VARIABLE};
use crate::device::{Access, Disk, Handle, Metadata, Space, install};

/// Makes this process use a test's disk, if the environment names one. Call it before any file is used.
pub fn attach() {
    if let Some(socket) = std::env::var_os(SOCKET_VARIABLE) {
        install(Box::new(RemoteDisk { socket: socket.into(), idle: Arc::default() }));
    }
}

#[derive(Debug, Clone)]
struct RemoteDisk {
    socket: PathBuf,
    /// Connections on which no call runs.
    idle: Arc<Mutex<Vec<UnixStream>>>,
}

fn request(method: &str) -> Message {
    Message::default().bytes(method.as_bytes())
}

/// Whether the test leaves out the sync that is being called, to prove that it is needed.
#[track_caller]
fn is_skipped() -> bool {
    let caller = Location::caller();
    std::env::var(SKIP_VARIABLE) == Ok(format!("{}:{}", caller.file(), caller.line()))
}

impl RemoteDisk {
    fn call(&self, request: Message) -> io::Result<Message> {
        let idle = self.idle.lock().pop();
        let socket = match idle {
            Some(socket) => socket,
            None => UnixStream::connect(&self.socket).map_err(io::Error::other)?,
        };
        request.send(&socket)?;
        let mut reply = Message::receive(&socket)?;
        self.idle.lock().push(socket);
        match reply.take_number()? {
            0 => Ok(reply),
            errno => Err(io::Error::from_raw_os_error(errno as i32)),
        }
    }
}

impl Disk for RemoteDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn Handle>> {
        let method = match access {
            Access::Read => "open",
            Access::Overwrite => "overwrite",
            Access::Append(_) => "append",
            Access::Create(_) => "create",
        };
        let number = self.call(request(method).path(path)?)?.take_number()?;
        Ok(Box::new(RemoteFile { disk: self.clone(), number }))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.call(request("metadata").path(path)?)?.take_metadata()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let mut reply = self.call(request("list").path(directory)?)?;
        (0..reply.take_number()?).map(|_| Ok(reply.take_path()?.into())).collect()
    }

    fn create_directory(&self, path: &Path, _: crate::Mode) -> io::Result<()> {
        self.call(request("create_directory").path(path)?).map(drop)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(request("rename").path(from)?.path(to)?).map(drop)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(request("link").path(from)?.path(to)?).map(drop)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(request("remove").path(path)?).map(drop)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.call(request("remove_directory").path(path)?).map(drop)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        if is_skipped() {
            return Ok(());
        }
        self.call(request("sync_directory").path(path)?).map(drop)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let mut reply = self.call(request("space").path(path)?)?;
        Ok(Space { free: reply.take_number()?, total: reply.take_number()? })
    }
}

#[derive(Debug)]
struct RemoteFile {
    disk: RemoteDisk,
    /// The service's number for the open file.
    number: u64,
}

impl RemoteFile {
    fn request(&self, method: &str) -> Message {
        request("file").number(self.number).bytes(method.as_bytes())
    }
}

impl Handle for RemoteFile {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let request = self.request("read").number(buffer.len() as u64);
        let bytes = self.disk.call(request)?.take_bytes()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.disk.call(self.request("write").bytes(bytes)).map(drop)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.call(self.request("write_at").number(offset).bytes(bytes)).map(drop)
    }

    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        let read = |(offset, buffer): &mut (u64, &mut [u8])| {
            let request = self.request("read_at").number(*offset).number(buffer.len() as u64);
            buffer.copy_from_slice(&self.disk.call(request)?.take_bytes()?);
            Ok(())
        };
        reads.iter_mut().map(read).collect()
    }

    fn seek(&self, offset: u64) -> io::Result<()> {
        self.disk.call(self.request("seek").number(offset)).map(drop)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.disk.call(self.request("truncate").number(bytes)).map(drop)
    }

    fn sync(&self) -> io::Result<()> {
        if is_skipped() {
            return Ok(());
        }
        self.disk.call(self.request("sync")).map(drop)
    }

    fn metadata(&self) -> io::Result<Metadata> {
        self.disk.call(self.request("metadata"))?.take_metadata()
    }

    fn try_lock(&self) -> io::Result<bool> {
        Ok(self.disk.call(self.request("try_lock"))?.take_number()? == 1)
    }
}
