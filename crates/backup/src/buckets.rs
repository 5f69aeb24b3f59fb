//! The clients of object stores, behind the feature `object-stores`.

use std::sync::Arc;

use object_store::{ObjectStore, ObjectStoreScheme, Result};

/// Creates the object store client for a URL. No request is made yet.
#[cfg(feature = "object-stores")]
pub(crate) fn open(scheme: &ObjectStoreScheme, url: &str) -> Result<Arc<dyn ObjectStore>> {
    use std::time::Duration;

    use object_store::RetryConfig;
    use object_store::aws::AmazonS3Builder;
    use object_store::azure::MicrosoftAzureBuilder;
    use object_store::gcp::GoogleCloudStorageBuilder;

    let retry = RetryConfig {
        max_retries: 5,
        retry_timeout: Duration::from_secs(60),
        ..RetryConfig::default()
    };
    Ok(match scheme {
        ObjectStoreScheme::AmazonS3 => {
            Arc::new(AmazonS3Builder::from_env().with_url(url).with_retry(retry).build()?)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            Arc::new(MicrosoftAzureBuilder::from_env().with_url(url).with_retry(retry).build()?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            Arc::new(GoogleCloudStorageBuilder::from_env().with_url(url).with_retry(retry).build()?)
        }
        _ => return Err(refused("file, s3, az and gs are known")),
    })
}

/// Returns an error that explains how to build the server with object store support.
#[cfg(not(feature = "object-stores"))]
pub(crate) fn open(scheme: &ObjectStoreScheme, _: &str) -> Result<Arc<dyn ObjectStore>> {
    Err(refused(match scheme {
        ObjectStoreScheme::AmazonS3
        | ObjectStoreScheme::MicrosoftAzure
        | ObjectStoreScheme::GoogleCloudStorage => {
            "this server was built without object stores; build it with `--features object-stores`"
        }
        _ => "file, s3, az and gs are known",
    }))
}

fn refused(why: &str) -> object_store::Error {
    object_store::Error::Generic { store: "URL", source: why.into() }
}

/// Performs the process-wide setup that object store clients need.
pub(crate) fn prepare() {
    // Installation fails harmlessly if a crypto provider is already installed.
    #[cfg(feature = "object-stores")]
    drop(rustls::crypto::ring::default_provider().install_default());
}
