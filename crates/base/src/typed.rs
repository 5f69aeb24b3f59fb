//! Files that people type: configurations, ACL files, password files, and lines of commands.
//!
//! Editors add a UTF-8 byte order mark and CRLF line ends, so those change nothing. All other bytes stay
//! as they are, because a comment may be in any encoding that agrees with ASCII, such as GBK.
//!
//! Failure: a NUL or a lone CR is an [`Error`], because either would hide the rest of its line. No message
//! shows the line, which may have a password.

use std::fmt;

/// A rotation needs two passwords. The limit catches a path that names another kind of file.
const PASSWORDS_MAX: usize = 8;

/// The reason why a typed file cannot be used. Lines are numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Error {
    /// This line has a NUL byte.
    Nul(usize),
    /// This line has a CR that does not end it.
    LoneCr(usize),
    /// This line of a password file has a control character.
    Control(usize),
    /// This line of a password file begins or ends with a blank.
    OuterBlank(usize),
    /// This line of a password file looks like a comment.
    Comment(usize),
    /// A password file has no password.
    NoPassword,
    /// A password file has too many lines.
    TooManyPasswords,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nul(line) => write!(
                f,
                "line {line} has a NUL byte, so the text is probably UTF-16, as PowerShell writes it. \
                 Save it as UTF-8"
            ),
            Self::LoneCr(line) => write!(
                f,
                "line {line} has a CR without an LF, so the text probably has the line ends of an old \
                 Mac. Save it with LF or CRLF"
            ),
            Self::Control(line) => {
                write!(f, "line {line} has a tab or another control character. Remove it")
            }
            Self::OuterBlank(line) => {
                write!(f, "line {line} begins or ends with a blank. Remove it")
            }
            Self::Comment(line) => {
                write!(
                    f,
                    "line {line} looks like a comment, but each line is a password. Remove it"
                )
            }
            Self::NoPassword => f.write_str("it is empty"),
            Self::TooManyPasswords => write!(f, "it has more than {PASSWORDS_MAX} passwords"),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Returns `bytes` without a leading UTF-8 byte order mark.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The content of the line with this number, without its line end. Any line may begin with a byte order
/// mark, because `cat` joins files.
pub fn line(number: usize, bytes: &[u8]) -> Result<&[u8], Error> {
    let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let bytes = without_mark(bytes.strip_suffix(b"\r").unwrap_or(bytes));
    if bytes.contains(&0) {
        Err(Error::Nul(number))
    } else if bytes.contains(&b'\r') {
        Err(Error::LoneCr(number))
    } else {
        Ok(bytes)
    }
}

fn lines(file: &[u8]) -> Result<Vec<&[u8]>, Error> {
    (1..).zip(file.split(|byte| *byte == b'\n')).map(|(number, it)| line(number, it)).collect()
}

/// The text of a whole file, with LF line ends and without byte order marks.
pub fn text(file: &[u8]) -> Result<Vec<u8>, Error> {
    Ok(lines(file)?.join(&b'\n'))
}

/// The likely cause of an error in a line, if it has a blank that separates no words. An editor shows it
/// like any other.
pub fn hidden_cause(line: &[u8]) -> Option<&'static str> {
    let is_odd = |it: char| it.is_whitespace() && !it.is_ascii();
    String::from_utf8_lossy(line).contains(is_odd).then_some(
        "The line has a no-break or full-width space, as from a web page. Type a plain one instead",
    )
}

/// The passwords of a file that has one on each line: at least one, and each only once.
///
/// A line that was hardly meant as a password is an error, because either guess could let a stranger in.
pub fn passwords(file: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let mut passwords: Vec<Vec<u8>> = Vec::new();
    for (number, line) in (1..).zip(lines(file)?) {
        let text = String::from_utf8_lossy(line);
        if text.trim().is_empty() || passwords.iter().any(|known| known == line) {
            continue;
        }

        let first_word = text.split_whitespace().next().unwrap_or_default();
        if first_word.bytes().all(|byte| byte == b'#') {
            return Err(Error::Comment(number));
        } else if text.trim() != text {
            return Err(Error::OuterBlank(number));
        } else if line.iter().any(u8::is_ascii_control) {
            return Err(Error::Control(number));
        } else if passwords.len() == PASSWORDS_MAX {
            return Err(Error::TooManyPasswords);
        }
        passwords.push(line.to_vec());
    }
    if passwords.is_empty() { Err(Error::NoPassword) } else { Ok(passwords) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_crlf_change_nothing_and_other_bytes_stay() {
        let saved = b"\xef\xbb\xbf# \xc3\xdc\xc2\xeb\r\n\r\n\xef\xbb\xbfport 1\r\n";
        assert_eq!(text(saved).unwrap(), b"# \xc3\xdc\xc2\xeb\n\nport 1\n");
        assert_eq!(text(b"a\n# b\rport 1\r"), Err(Error::LoneCr(2)));
        assert_eq!(text(b"\xff\xfea\0\r\0\n\0"), Err(Error::Nul(1)));
    }

    #[test]
    fn a_doubtful_line_is_no_password() {
        assert_eq!(passwords(b"#x7\r\n \na b\n#x7").unwrap(), [b"#x7", b"a b"]);
        for (file, error) in [
            ("a\n# old", Error::Comment(2)),
            ("#", Error::Comment(1)),
            ("## old", Error::Comment(1)),
            ("a ", Error::OuterBlank(1)),
            ("\u{3000}a", Error::OuterBlank(1)),
            ("a\n\x1a", Error::Control(2)),
            ("\u{feff}\r\n", Error::NoPassword),
            ("1\n2\n3\n4\n5\n6\n7\n8\n9", Error::TooManyPasswords),
        ] {
            assert_eq!(passwords(file.as_bytes()), Err(error), "{file:?}");
        }
    }
}
