//! A request or reply on the socket. It and each of its fields begin with a length of 8 bytes.

use std::ffi::OsString;
use std::io::{self, Cursor, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use crate::device::Metadata;

/// A request or reply of the remote test disk. Fields are appended at the end and read from the
/// front.
#[derive(Debug, Default)]
pub(super) struct Message(Cursor<Vec<u8>>);

impl Message {
    pub(super) fn number(mut self, number: u64) -> Self {
        self.0.get_mut().extend(number.to_le_bytes());
        self
    }

    pub(super) fn bytes(mut self, bytes: &[u8]) -> Self {
        self = self.number(bytes.len() as u64);
        self.0.get_mut().extend(bytes);
        self
    }

    pub(super) fn path(self, path: &Path) -> io::Result<Self> {
        Ok(self.bytes(std::path::absolute(path)?.as_os_str().as_encoded_bytes()))
    }

    pub(super) fn metadata(self, found: Metadata) -> Self {
        self.number(found.bytes).number(found.inode).number(found.is_directory.into())
    }

    pub(super) fn take_number(&mut self) -> io::Result<u64> {
        read_number(&mut self.0)
    }

    pub(super) fn take_bytes(&mut self) -> io::Result<Vec<u8>> {
        read_field(&mut self.0)
    }

    pub(super) fn take_path(&mut self) -> io::Result<PathBuf> {
        Ok(OsString::from_vec(self.take_bytes()?).into())
    }

    pub(super) fn take_metadata(&mut self) -> io::Result<Metadata> {
        let bytes = self.take_number()?;
        let inode = self.take_number()?;
        let is_directory = self.take_number()? == 1;
        Ok(Metadata { bytes, inode, is_directory, ..Metadata::default() })
    }

    pub(super) fn send(&self, mut socket: &UnixStream) -> io::Result<()> {
        socket.write_all(Self::default().bytes(self.0.get_ref()).0.get_ref())
    }

    pub(super) fn receive(mut socket: &UnixStream) -> io::Result<Self> {
        Ok(Self(Cursor::new(read_field(&mut socket)?)))
    }
}

fn read_number(source: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    source.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_field(source: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; read_number(source)? as usize];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}
