//! A prefix of an S3 bucket as an object store. It is configured by the usual `AWS_` variables.

use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use norn_archive::format::OBJECT_BYTES_MAX;
use norn_archive::ports::{ObjectStore, StoreFuture};
use norn_net::trust::TrustStore;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _};
use object_store::{PutMode, RetryConfig};

use super::error::OpenError;
use super::listing::Marker;
use super::slow_listing::{ListingTimer, Pace, Timed};
use super::transport::{Connector, MayStall, is_on};
use crate::host::RealHost;
use crate::times::parse_duration;

/// Retries within one request. They are few and short, because the archive retries whole
/// operations, and reports their failures.
const RETRIES_MAX: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The S3 error codes with which servers reject `If-None-Match` as a bad request.
const REJECTIONS: [&str; 4] =
    ["NotImplemented", "NotSupported", "InvalidArgument", "InvalidRequest"];
/// The library's default.
const DEFAULT_REGION: &str = "us-east-1";
/// The name that is read to see whether the store responds. No object has it.
const PROBED_NAME: &str = "timeline-0/probe";

pub(crate) struct Bucket {
    client: AmazonS3,
    prefix: Path,
    /// The region for which requests are signed. `None`: they are not signed.
    region: Option<String>,
    listing_timer: ListingTimer,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`, without a request.
    pub(crate) fn open(location: &str, host: Rc<RealHost>) -> Result<Bucket, OpenError> {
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
        let mut builder = builder_from_env()?
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_checksum_algorithm(Checksum::SHA256)
            .with_disable_bulk_delete(true);
        check_credentials(&builder)?;
        let connector = connector()?;
        let timeout = connector.timeout;
        builder = builder.with_http_connector(connector);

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
        let is_signed = !builder.get_config_value(&Key::SkipSignature).is_some_and(|on| is_on(&on));
        let region = builder.get_config_value(&Key::Region).unwrap_or(DEFAULT_REGION.to_owned());
        let client = builder.build().map_err(|error| describe(&error))?;
        let listing_timer =
            ListingTimer::new(host, key_prefix(&prefix).unwrap_or_default(), timeout);
        Ok(Bucket { client, prefix, region: is_signed.then_some(region), listing_timer })
    }

    /// Makes one request for a page of the target's listing. `token` is `None` for the first page.
    async fn request_page(&self, token: Option<&str>) -> io::Result<PaginatedListResult> {
        let mut options = match token {
            Some(token) => self.next_page(token).await.map_err(|error| describe(&error))?,
            None => PaginatedListOptions::default(),
        };
        options.extensions.insert(MayStall);

        let page = self.client.list_paginated(key_prefix(&self.prefix).as_deref(), options).await;
        page.map_err(|error| describe(&error))
    }

    /// Succeeds if the store sends any response to a read, even a refusal.
    async fn probe(&self) -> io::Result<()> {
        match self.client.get(&self.path(PROBED_NAME)).await {
            Err(error) if transport_error(&error).is_some() => Err(describe(&error)),
            _ => Ok(()),
        }
    }

    /// The options for the page that a continuation token names.
    async fn next_page(&self, token: &str) -> Result<PaginatedListOptions, Error> {
        let mut options = PaginatedListOptions::default();
        let Some(key) = Marker::key_in(token) else {
            return Ok(PaginatedListOptions { page_token: Some(token.to_owned()), ..options });
        };

        let credential = match self.region {
            Some(_) => Some(self.client.credentials().get_credential().await?),
            None => None,
        };
        let region = self.region.clone().unwrap_or_default();
        options.extensions.insert(Marker { encoded_key: key.to_owned(), credential, region });
        Ok(options)
    }

    /// Whether a listing has this object. It comes first among the keys with its name as a prefix.
    async fn is_listed(&self, path: &Path) -> io::Result<bool> {
        let options = PaginatedListOptions { max_keys: Some(1), ..Default::default() };
        let page = self.client.list_paginated(Some(path.as_ref()), options).await;
        let objects = page.map_err(|error| describe(&error))?.result.objects;
        Ok(objects.iter().any(|object| object.location == *path))
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }
}

/// The beginning of all keys under a path. `None`: the path is the bucket's root.
fn key_prefix(path: &Path) -> Option<String> {
    (!path.as_ref().is_empty()).then(|| format!("{path}/"))
}

/// The value of a variable, without the line break or byte order mark of a secret that was made
/// from a file.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    let value = norn_go::text::trim(&value);

    (!value.is_empty()).then(|| value.to_owned())
}

/// The library panics on values that do not fit into a header or a URL, so they are checked here.
fn builder_from_env() -> Result<AmazonS3Builder, OpenError> {
    let mut builder = AmazonS3Builder::new();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("AWS_")) {
        let (Ok(key), Some(value)) = (name.to_lowercase().parse(), variable(&name)) else {
            continue;
        };
        let is_allowed = |c: char| match key {
            Key::Region | Key::DefaultRegion => c.is_ascii_alphanumeric() || "-_.".contains(c),
            Key::AccessKeyId | Key::Token => c.is_ascii_graphic(),
            _ => !c.is_control(),
        };
        if !value.chars().all(is_allowed) {
            return Err(OpenError::InvalidVariable(name));
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn connector() -> Result<Connector, OpenError> {
    let trust_store = match variable("AWS_CA_BUNDLE") {
        Some(path) => TrustStore::load(&path)?,
        None => TrustStore::from_system(),
    };
    let timeout = variable("AWS_TIMEOUT").map(|text| parse_duration(&text)).transpose();
    let timeout = timeout.map_err(|_| OpenError::InvalidTimeout)?;
    Ok(Connector { trust_store: Arc::new(trust_store), timeout })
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

    let is_disabled = variable("AWS_EC2_METADATA_DISABLED");
    let is_disabled = is_disabled.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    // The library does not read profiles, and the instance's role would be another identity.
    if !has_credentials && (is_disabled || std::env::var_os("AWS_PROFILE").is_some()) {
        return Err(OpenError::NoCredentials);
    }
    Ok(())
}

/// The error itself, and then its causes.
fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source())
}

/// The reason why a request got no response, if it got none.
fn transport_error(error: &Error) -> Option<&HttpError> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// The error with its root cause, such as a refused connection, which its own text omits.
fn describe(error: &Error) -> io::Error {
    let text = error.to_string();
    let cause = causes(error).last().map(ToString::to_string);
    let text = match cause.filter(|cause| !text.contains(cause)) {
        Some(cause) => format!("{text}: {cause}"),
        None => text,
    };

    let kind = match (transport_error(error).map(HttpError::kind), status_in(&text)) {
        (Some(HttpErrorKind::Unknown), _) => ErrorKind::Other,
        (Some(_), _) if text.contains("invalid peer certificate") => ErrorKind::Other,
        (Some(_), _) => ErrorKind::Interrupted,
        (None, Some(501)) => ErrorKind::Unsupported,
        (None, Some(400)) if text.contains("RequestTimeout") => ErrorKind::Interrupted,
        // Servers differ in the code for a header that they do not support.
        (None, Some(400)) if REJECTIONS.iter().any(|code| text.contains(code)) => {
            ErrorKind::Unsupported
        }
        (None, Some(408 | 429 | 500..)) => ErrorKind::Interrupted,
        (None, _) if matches!(error, Error::NotImplemented { .. }) => ErrorKind::Unsupported,
        (None, _) => ErrorKind::Other,
    };

    // The text may quote a response.
    let text = without_details(&text).replace(char::is_control, " ");
    io::Error::new(kind, norn_go::hide_user_info(&text))
}

/// Cuts an S3 error after its code and its message. The details repeat the request's headers, and
/// so its session token.
fn without_details(text: &str) -> &str {
    let end_of = |tag: &str| Some(text.find(tag)? + tag.len());
    let end = end_of("</Code>").max(end_of("</Message>"));

    &text[..end.unwrap_or(text.len())]
}

/// The HTTP status in an error's text. The library's type that has it is private.
fn status_in(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

impl ObjectStore for Bucket {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool> {
        Box::pin(async move {
            let path = self.path(name);
            match self.client.put_opts(&path, content.into(), PutMode::Create.into()).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(describe(&error)),
            }
        })
    }

    fn overwrite<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let put = self.client.put(&self.path(name), content.into()).await;
            put.map(drop).map_err(|error| describe(&error))
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let path = self.path(name);
            let object = match self.client.get(&path).await {
                Err(Error::NotFound { .. }) => return Ok(None),
                // Older Ceph, and AWS under some policies, deny the read of a missing object.
                Err(Error::PermissionDenied { .. }) if !self.is_listed(&path).await? => {
                    return Ok(None);
                }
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
            let mut pace = Pace::default();
            let mut previous: Option<String> = None;
            loop {
                let request = async || self.request_page(previous.as_deref()).await;
                let probe = async || self.probe().await;
                let Timed { page, duration } = self.listing_timer.page(request, probe).await?;
                pace.add_page(page.result.objects.len(), duration);

                for object in page.result.objects {
                    if let Some(name) = object.location.as_ref().strip_prefix(self.prefix.as_ref())
                    {
                        visit(name.trim_start_matches('/'));
                    }
                }

                let Some(token) = page.page_token.filter(|token| !token.is_empty()) else {
                    self.listing_timer.finish(&pace);
                    return Ok(());
                };
                if Marker::key_in(&token).is_some() && previous.as_ref() == Some(&token) {
                    return Err(io::Error::other(
                        "the store repeats the first page: use one that supports ListObjectsV2",
                    ));
                }
                previous = Some(token);
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let path = self.path(name);
            match self.client.delete(&path).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(Error::PermissionDenied { .. }) if !self.is_listed(&path).await? => Ok(()),
                Err(error) => Err(describe(&error)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_token_in_an_error_is_left_out() {
        let shown = "403: <Error><Code>SignatureDoesNotMatch</Code><Message>No.</Message>";
        let details = "<CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>";

        assert_eq!(without_details(&format!("{shown}{details}")), shown);
        assert_eq!(without_details("connection refused"), "connection refused");
    }
}
