//! A prefix of an S3 bucket as an object store. It is configured by the usual `AWS_` variables.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use norn_archive::format::OBJECT_BYTES_MAX;
use norn_archive::ports::{ObjectStore, StoreFuture};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, ObjectStore as _, ObjectStoreExt as _};
use object_store::{PutMode, RetryConfig};

use super::error::OpenError;

/// Retries within one operation. They are few and short, because the follower retries by itself,
/// and reports each failure.
const RETRIES_MAX: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request. A full segment needs 1 Mbit/s to meet it.
const REQUEST_TIMEOUT: &str = "60s";
/// An upload that takes longer than this, plus a second for each `UPLOAD_BYTES_PER_SECOND_MIN`, is
/// abandoned. One lost packet must not hold up the log for a minute.
const UPLOAD_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 128 << 10;

pub struct Bucket {
    client: AmazonS3,
    prefix: Path,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`, without a request.
    pub fn open(location: &str) -> Result<Bucket, OpenError> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err(OpenError::InvalidBucket);
        }
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..Default::default()
        };
        // Buckets with object locks demand a checksum.
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_checksum_algorithm(Checksum::SHA256)
            .with_disable_bulk_delete(true);
        check_credentials(&builder)?;
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
        }
        let endpoint = builder.get_config_value(&Key::S3Endpoint);
        if let Some(endpoint) = endpoint.or_else(|| builder.get_config_value(&Key::Endpoint)) {
            let url = endpoint.parse::<http::Uri>().ok().filter(|url| url.host().is_some());
            match url.as_ref().and_then(http::Uri::scheme_str) {
                Some("http") => builder = builder.with_allow_http(true),
                Some("https") => {}
                _ => return Err(OpenError::InvalidEndpoint),
            }
        }
        let prefix = Path::parse(prefix)?;
        Ok(Bucket { client: builder.build().map_err(|error| describe(&error))?, prefix })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }
}

/// Without other credentials, the library asks the instance metadata service, even if the variable
/// that forbids it is set.
fn check_credentials(builder: &AmazonS3Builder) -> Result<(), OpenError> {
    let has = |key| builder.get_config_value(&key).is_some();
    let has_credentials = has(Key::AccessKeyId)
        || has(Key::SecretAccessKey)
        || (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || has(Key::ContainerCredentialsRelativeUri)
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    let is_disabled = std::env::var("AWS_EC2_METADATA_DISABLED");
    let is_disabled = is_disabled.is_ok_and(|value| value.eq_ignore_ascii_case("true"));
    // The library does not read profiles, and the instance's role would be another identity.
    if !has_credentials && (is_disabled || std::env::var_os("AWS_PROFILE").is_some()) {
        return Err(OpenError::NoCredentials);
    }
    Ok(())
}

/// The error with its root cause, such as a refused connection, which its own text omits.
fn describe(error: &Error) -> io::Error {
    let causes =
        std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let (text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
    let text = match cause.filter(|cause| !text.contains(cause)) {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    };
    // The text may quote a response.
    io::Error::other(text.replace(char::is_control, " "))
}

impl ObjectStore for Bucket {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool> {
        let transfer = Duration::from_secs((content.len() / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        Box::pin(async move {
            let path = self.path(name);
            let put = self.client.put_opts(&path, content.into(), PutMode::Create.into());
            match tokio::time::timeout(UPLOAD_TIMEOUT_MIN + transfer, put).await? {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(describe(&error)),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let object = match self.client.get(&self.path(name)).await {
                Err(Error::NotFound { .. }) => return Ok(None),
                other => other.map_err(|error| describe(&error))?,
            };
            let mut content = Vec::with_capacity(OBJECT_BYTES_MAX.min(object.meta.size as usize));
            let mut parts = object.into_stream();
            while content.len() < OBJECT_BYTES_MAX
                && let Some(part) = parts.next().await
            {
                content.extend_from_slice(&part.map_err(|error| describe(&error))?);
            }
            Ok(Some(content.into()))
        })
    }

    fn list<'a>(&'a self, visit: &'a mut dyn FnMut(&str)) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let mut objects = self.client.list(Some(&self.prefix));
            while let Some(object) = objects.next().await {
                let location = object.map_err(|error| describe(&error))?.location;
                if let Some(name) = location.as_ref().strip_prefix(self.prefix.as_ref()) {
                    visit(name.trim_start_matches('/'));
                }
            }
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            match self.client.delete(&self.path(name)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(describe(&error)),
            }
        })
    }
}
