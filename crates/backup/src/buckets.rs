//! Backups in a bucket (`s3://`, `az://`, `gs://`), behind the feature `object-stores`.
//!
//! Credentials, endpoints and the like come from the environment, under the names that the `object_store`
//! crate documents (AWS_ACCESS_KEY_ID, AWS_ENDPOINT, AWS_ALLOW_HTTP and so on).
//!
//! **The runtime.** Clients of object stores are asynchronous; the server is not. A [`Bucket`] holds
//! a runtime of one thread, which runs only while its owner waits for a request.
//!
//! **Uploads** are sent sequentially in parts of [`PART_BYTES`], or larger parts if the count would
//! exceed [`PARTS_MAX`]. Only one part is in memory at a time. **Downloads** read ranges of the same
//! size, pinned to one object version.
//!
//! **Stopping.** Each wait checks for shutdown ten times a second. Cleanup of an unfinished upload
//! takes at most two seconds.
//!
//! **Failure.** `object_store` retries a request for up to a minute.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, MultipartUpload, ObjectStore, ObjectStoreExt, ObjectStoreScheme,
    PutPayload, RetryConfig,
};
use ochre_disk::File;
use ochre_rdb::checksum::Crc64;
use tokio::runtime::Runtime;
use url::Url;

use crate::destination::{Error, Object, PART_BYTES, Sent, Stop, Store, UrlError, next_part};

/// Maximum parts of an object. S3 allows 10,000.
const PARTS_MAX: u64 = 9000;
/// Interval between checks for shutdown.
const STEP: Duration = Duration::from_millis(100);
/// Time limit for cleaning up unfinished requests.
const CLEAN_UP: Duration = Duration::from_secs(2);
/// Maximum length of an error text, because a store may return whole pages.
const TEXT_MAX: usize = 400;

/// Creates the client for the bucket at `url`. No request is made yet.
pub(crate) fn open<'a>(url: &str, stop: Stop<'a>) -> Result<Box<dyn Store + 'a>, UrlError> {
    // Installation fails harmlessly if a crypto provider is already installed.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds fast")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let (store, path) = client(url).map_err(UrlError::Client)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // Blocking threads handle DNS lookups.
        .max_blocking_threads(2)
        .thread_name("backup-io")
        .build()
        .map_err(|error| UrlError::Client(error.into()))?;
    Ok(Box::new(Bucket { runtime: Some(runtime), stop, store, path }))
}

fn client(
    url: &str,
) -> Result<(Arc<dyn ObjectStore>, Path), Box<dyn std::error::Error + Send + Sync>> {
    let url = Url::parse(url)?;
    let (scheme, path) = ObjectStoreScheme::parse(&url)?;
    let retry = RetryConfig {
        max_retries: 5,
        retry_timeout: Duration::from_secs(60),
        ..RetryConfig::default()
    };
    let store: Arc<dyn ObjectStore> = match scheme {
        ObjectStoreScheme::AmazonS3 => {
            Arc::new(AmazonS3Builder::from_env().with_url(url).with_retry(retry).build()?)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            Arc::new(MicrosoftAzureBuilder::from_env().with_url(url).with_retry(retry).build()?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            Arc::new(GoogleCloudStorageBuilder::from_env().with_url(url).with_retry(retry).build()?)
        }
        _ => return Err(UrlError::UnknownScheme.into()),
    };
    Ok((store, path))
}

/// A prefix in a bucket.
struct Bucket<'a> {
    /// The async runtime for requests; `None` only during the drop.
    runtime: Option<Runtime>,
    stop: Stop<'a>,
    store: Arc<dyn ObjectStore>,
    path: Path,
}

impl Drop for Bucket<'_> {
    fn drop(&mut self) {
        // A plain drop would wait for a DNS lookup without a time limit.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(CLEAN_UP);
        }
    }
}

impl Bucket<'_> {
    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.as_ref().expect("only the drop takes the runtime").block_on(future)
    }

    /// Waits for a request, unless the server is shutting down.
    fn wait<T>(
        &self,
        doing: &str,
        location: &Path,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        self.block_on(async {
            let mut request = std::pin::pin!(request);
            while !(self.stop)() {
                if let Ok(result) = tokio::time::timeout(STEP, &mut request).await {
                    return result.map_err(|error| store_error(doing, location, &error));
                }
            }
            Err(Error::Stopped)
        })
    }

    fn give_up(&self, upload: &mut dyn MultipartUpload) {
        let request = async { tokio::time::timeout(CLEAN_UP, upload.abort()).await };
        // Report the original error. Stores remove leftover parts by their own lifecycle rules.
        drop(self.block_on(request));
    }
}

impl Store for Bucket<'_> {
    fn names(&self) -> Result<Vec<String>, Error> {
        let request = self.store.list_with_delimiter(Some(&self.path));
        let objects = self.wait("listing", &self.path, request)?.objects;
        Ok(objects.iter().filter_map(|meta| meta.location.filename()).map(str::to_owned).collect())
    }

    fn send(&self, mut file: File, name: &str) -> Result<Sent, Error> {
        let location = self.path.clone().join(name);
        let bytes = file.metadata()?.bytes;
        let part_bytes = PART_BYTES.max(bytes.div_ceil(PARTS_MAX));

        let mut sum = Crc64::default();
        let mut part = next_part(&mut file, part_bytes, &mut sum)?;
        let mut sent = part.len() as u64;
        if sent < part_bytes {
            let request = self.store.put(&location, PutPayload::from(part));
            self.wait("sending", &location, request)?;
            return Ok(Sent { bytes: sent, sum: sum.sum() });
        }

        let begun = self.store.put_multipart(&location);
        let mut upload = self.wait("beginning to send", &location, begun)?;
        let mut parts = || {
            while !part.is_empty() {
                let request = upload.put_part(PutPayload::from(std::mem::take(&mut part)));
                self.wait("sending a part of", &location, request)?;
                part = next_part(&mut file, part_bytes, &mut sum)?;
                sent += part.len() as u64;
            }
            self.wait("ending", &location, upload.complete()).map(drop)
        };

        if let Err(error) = parts() {
            self.give_up(&mut *upload);
            return Err(error);
        }
        Ok(Sent { bytes: sent, sum: sum.sum() })
    }

    fn read(&self, name: Option<&str>) -> Result<Object<'_>, Error> {
        let location = match name {
            Some(name) => self.path.clone().join(name),
            None if self.path.parts().next().is_some() => self.path.clone(),
            None => {
                let doing = "looking for ''".into();
                let why = "a bucket is not an object".into();
                return Err(Error::Store { doing, why, missing: true });
            }
        };
        let meta = self.wait("looking for", &location, self.store.head(&location))?;
        let download = Download {
            bucket: self,
            location,
            bytes: meta.size,
            version: meta.e_tag,
            asked: 0,
            range: io::Cursor::new(Vec::new()),
        };
        Ok(Object::new(meta.size, download))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let location = self.path.clone().join(name);
        self.wait("removing", &location, self.store.delete(&location))
    }
}

fn store_error(doing: &str, location: &Path, error: &object_store::Error) -> Error {
    let missing = matches!(error, object_store::Error::NotFound { .. });
    let text = error.to_string();
    let mut why = one_line(&text);
    // The outer error names the request; the root cause is at the end of the chain.
    let mut source = std::error::Error::source(error);
    let mut cause = String::new();
    while let Some(error) = source {
        cause = error.to_string();
        source = error.source();
    }
    if !text.contains(&cause) {
        why = format!("{why}: {}", one_line(&cause));
    }
    Error::Store { doing: format!("{doing} '{location}'"), why, missing }
}

/// Collapses a message to one line and truncates it if it is too long.
fn one_line(text: &str) -> String {
    let mut line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = line.char_indices().nth(TEXT_MAX) {
        line.truncate(end);
        line.push_str("...");
    }
    line
}

/// A reader that downloads a stored object with range requests.
struct Download<'a> {
    bucket: &'a Bucket<'a>,
    location: Path,
    bytes: u64,
    /// The object's version when it was opened.
    version: Option<String>,
    /// Number of bytes requested so far.
    asked: u64,
    range: io::Cursor<Vec<u8>>,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.range.read(buffer)?;
        if count > 0 || self.asked >= self.bytes || buffer.is_empty() {
            return Ok(count);
        }
        let end = self.bytes.min(self.asked + PART_BYTES);
        let options = GetOptions {
            range: Some(GetRange::Bounded(self.asked..end)),
            if_match: self.version.clone(),
            ..GetOptions::default()
        };
        let store = &self.bucket.store;
        let request = async { store.get_opts(&self.location, options).await?.bytes().await };
        let bytes = self
            .bucket
            .wait("reading", &self.location, request)
            .map_err(|error| io::Error::other(error.to_string()))?;
        if bytes.len() as u64 != end - self.asked {
            let text = format!("reading '{}': not as many bytes as asked for", self.location);
            return Err(io::Error::other(text));
        }
        self.asked = end;
        self.range = io::Cursor::new(Vec::from(bytes));
        self.range.read(buffer)
    }
}
