//! The test's end of the socket: runs the calls of server processes on a [`TestDisk`].

use std::io::{self, ErrorKind};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Builder;

use parking_lot::Mutex;
use rustix::io::Errno;

use super::message::Message;
use crate::Mode;
use crate::device::{Access, Disk, Handle};
use crate::testing::TestDisk;

/// Maximum bytes that one read returns.
const READ_MAX: u64 = 64 << 10;

/// Serves a disk on a socket until it is dropped.
#[derive(Debug)]
pub struct Service {
    socket: PathBuf,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    disk: TestDisk,
    /// All files that were opened. The index is a file's number.
    files: Mutex<Vec<Arc<dyn Handle>>>,
    is_stopped: AtomicBool,
}

impl Service {
    /// Listens on `socket`, with a thread for each connection.
    pub fn start(disk: TestDisk, socket: &Path) -> io::Result<Self> {
        let listener = UnixListener::bind(socket)?;
        let shared = Arc::new(Shared { disk, files: Mutex::default(), is_stopped: false.into() });
        let service = Self { socket: socket.to_owned(), shared: Arc::clone(&shared) };
        Builder::new().name("test-disk".into()).spawn(move || shared.accept(&listener))?;
        Ok(service)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Release);
        // The connection wakes the thread. Both calls fail only if the test has removed the socket.
        drop(UnixStream::connect(&self.socket));
        drop(std::fs::remove_file(&self.socket));
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &UnixListener) -> io::Result<()> {
        while !self.is_stopped.load(Ordering::Acquire) {
            let (socket, _) = listener.accept()?;
            let shared = Arc::clone(&self);
            Builder::new().name("test-disk".into()).spawn(move || shared.serve(&socket))?;
        }
        Ok(())
    }

    /// Answers requests until the process has gone.
    fn serve(&self, socket: &UnixStream) -> io::Result<()> {
        loop {
            let reply = match self.answer(Message::receive(socket)?) {
                Ok(reply) => reply,
                Err(error) => Message::default().number(errno(&error).raw_os_error() as u64),
            };
            reply.send(socket)?;
        }
    }

    fn answer(&self, mut request: Message) -> io::Result<Message> {
        let method = request.take_bytes()?;
        if method == b"file" {
            let file = Arc::clone(&self.files.lock()[request.take_number()? as usize]);
            return answer_for_file(&*file, request);
        }
        let disk = &self.disk;
        let path = &request.take_path()?;
        let mut reply = success();
        match &method[..] {
            b"open" => return self.open(path, Access::Read),
            b"overwrite" => return self.open(path, Access::Overwrite),
            b"append" => return self.open(path, Access::Append(Mode::UMASK)),
            b"create" => return self.open(path, Access::Create(Mode::UMASK)),
            b"metadata" => reply = reply.metadata(disk.metadata(path)?),
            b"list" => {
                let names = disk.list(path)?;
                reply = reply.number(names.len() as u64);
                for name in names {
                    reply = reply.bytes(name.as_encoded_bytes());
                }
            }
            b"create_directory" => disk.create_directory(path, Mode::UMASK)?,
            b"rename" => disk.rename(path, &request.take_path()?)?,
            b"link" => disk.link(path, &request.take_path()?)?,
            b"remove" => disk.remove(path)?,
            b"remove_directory" => disk.remove_directory(path)?,
            b"sync_directory" => disk.sync_directory(path)?,
            b"space" => {
                let space = disk.space(path)?;
                reply = reply.number(space.free).number(space.total);
            }
            _ => return Err(ErrorKind::Unsupported.into()),
        }
        Ok(reply)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Message> {
        let file = self.disk.open(path, access)?;
        let mut files = self.files.lock();
        files.push(file.into());
        Ok(success().number(files.len() as u64 - 1))
    }
}

fn answer_for_file(file: &dyn Handle, mut request: Message) -> io::Result<Message> {
    let mut reply = success();
    match &request.take_bytes()?[..] {
        b"read" => {
            let mut buffer = vec![0; request.take_number()?.min(READ_MAX) as usize];
            let count = file.read(&mut buffer)?;
            reply = reply.bytes(&buffer[..count]);
        }
        b"write" => file.write(&request.take_bytes()?)?,
        b"write_at" => file.write_at(request.take_number()?, &request.take_bytes()?)?,
        b"read_at" => {
            let offset = request.take_number()?;
            let mut buffer = vec![0; request.take_number()? as usize];
            file.read_many(&mut [(offset, &mut buffer)]).into_iter().collect::<io::Result<()>>()?;
            reply = reply.bytes(&buffer);
        }
        b"seek" => file.seek(request.take_number()?)?,
        b"truncate" => file.truncate(request.take_number()?)?,
        b"sync" => file.sync()?,
        b"metadata" => reply = reply.metadata(file.metadata()?),
        b"try_lock" => reply = reply.number(file.try_lock()?.into()),
        _ => return Err(ErrorKind::Unsupported.into()),
    }
    Ok(reply)
}

fn success() -> Message {
    Message::default().number(0)
}

fn errno(error: &io::Error) -> Errno {
    match error.kind() {
        ErrorKind::NotFound => Errno::NOENT,
        ErrorKind::AlreadyExists => Errno::EXIST,
        ErrorKind::IsADirectory => Errno::ISDIR,
        ErrorKind::StorageFull => Errno::NOSPC,
        _ => Errno::IO,
    }
}
