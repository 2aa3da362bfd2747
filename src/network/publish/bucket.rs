//! Uploads a channel's files to a bucket on Amazon S3 or an S3-compatible server.

use std::{
    env,
    fs::File,
    io::{self, Seek as _},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use lockkeeper_host::digest;
use lockkeeper_http::{self as http, HttpError};
use reqwest::{Body, Client, RequestBuilder, Response, StatusCode, header::CONTENT_LENGTH};
use rusty_s3::{Bucket as BucketLocation, Credentials, S3Action, UrlStyle, actions::ListObjectsV2};
use sync_wrapper::SyncStream;
use tokio::io::AsyncReadExt as _;
use url::Url;

/// The prefix that marks a publishing destination as an S3 bucket.
pub const S3_URL_PREFIX: &str = "s3://";
/// The timeout of an S3 request, and the lifetime of its signature.
const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The slowest expected upload rate in bytes per second. An upload's timeout grows with the file
/// size at this rate.
const MIN_UPLOAD_RATE: u64 = 100_000;
/// The largest object that S3 servers accept in a single upload.
const MAX_UPLOAD_SIZE: u64 = 5 << 30;
const READ_BUFFER_SIZE: usize = 256 * 1024;
/// The maximum size of an S3 error response that is read for its message.
const MAX_ERROR_BODY_SIZE: usize = 4096;
/// The maximum size of an object that is downloaded from the bucket.
const MAX_DOWNLOAD_SIZE: usize = 16 << 20;
/// The metadata header that stores an object's SHA-256 digest. The server's `ETag` is not
/// necessarily a digest.
const S3_DIGEST_HEADER: &str = "x-amz-meta-sha256";

/// Why an S3 bucket cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error("{0}: a bucket name consists of letters, digits, dots and dashes")]
    InvalidName(String),
    /// An environment variable with a required AWS credential is not set.
    #[error("{target}: the environment variable {name} is not set")]
    MissingVariable {
        /// The bucket's `s3://` URL.
        target: String,
        name: &'static str,
    },
    /// The S3 endpoint is not a valid URL.
    #[error("{0}: {1}")]
    EndpointUrl(String, #[source] url::ParseError),
    /// The S3 endpoint is a URL that cannot address a bucket.
    #[error("{0}: {1}")]
    Endpoint(String, #[source] rusty_s3::BucketError),
    /// The HTTP client cannot be set up, or a request failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The local file to upload cannot be read.
    #[error("{0}: {1}")]
    File(PathBuf, #[source] io::Error),
    /// A file exceeds the size limit of a single upload.
    #[error("{name} has {size} bytes, but a bucket accepts at most 5 GiB in one upload")]
    TooLarge {
        /// The file's name in the channel.
        name: String,
        size: u64,
    },
    #[error("the list of objects cannot be parsed: {0}")]
    Listing(String),
    /// The S3 server refused a request.
    #[error(
        "{object}: {status}{}",
        .message.as_ref().map_or_default(|text| format!(": {text}"))
    )]
    Refused {
        /// The key of the S3 object that the request was for.
        object: String,
        status: StatusCode,
        /// The error message from the server's response, if it has one.
        message: Option<String>,
    },
}

/// Whether HTTP caches may serve an uploaded object without revalidating it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpCachePolicy {
    /// The object's contents never change, so caches may keep it.
    Immutable,
    /// The object is replaced when the channel changes, so caches must revalidate it.
    Revalidate,
}

/// A client for the objects under one key prefix in an S3 bucket.
pub struct S3Bucket {
    location: BucketLocation,
    credentials: Credentials,
    prefix: String,
    client: Client,
}

impl S3Bucket {
    /// Creates a client for `s3://BUCKET[/PREFIX]` from the standard AWS environment variables:
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`, `AWS_REGION`, and
    /// `AWS_ENDPOINT_URL` for a server other than Amazon's.
    #[allow(clippy::disallowed_methods)] // S3 tools conventionally take their settings from the environment
    pub fn from_env(target: &str) -> Result<Self, BucketError> {
        Self::new(target, |name| env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn new(target: &str, setting: impl Fn(&str) -> Option<String>) -> Result<Self, BucketError> {
        let path = target.strip_prefix(S3_URL_PREFIX).unwrap_or(target);
        let (name, dir) = path.split_once('/').unwrap_or((path, ""));
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || !name.chars().all(plain) {
            return Err(BucketError::InvalidName(target.to_owned()));
        }
        let needed = |name: &'static str| {
            setting(name)
                .ok_or_else(|| BucketError::MissingVariable { target: target.to_owned(), name })
        };
        let (key, secret) = (needed("AWS_ACCESS_KEY_ID")?, needed("AWS_SECRET_ACCESS_KEY")?);
        let credentials = match setting("AWS_SESSION_TOKEN") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = setting("AWS_REGION").or_else(|| setting("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        let custom_endpoint =
            setting("AWS_ENDPOINT_URL_S3").or_else(|| setting("AWS_ENDPOINT_URL"));
        // A wildcard certificate covers only one label, so a bucket name with dots needs path-style
        // URLs.
        let use_path_style = custom_endpoint.is_some() || name.contains('.');
        let style = if use_path_style { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let server = custom_endpoint
            .unwrap_or_else(|| format!("https://s3.{region}.{}", aws_domain(&region)));
        let url =
            Url::parse(&server).map_err(|error| BucketError::EndpointUrl(server.clone(), error))?;
        let location = BucketLocation::new(url, style, name.to_owned(), region);
        let location = location.map_err(|error| BucketError::Endpoint(server, error))?;
        // Do not follow redirects: a redirected request would need a new signature.
        let client =
            http::base_http_client_builder(None)?.redirect(reqwest::redirect::Policy::none());
        let client = client.timeout(S3_REQUEST_TIMEOUT).build().map_err(HttpError::Request)?;
        let dir = dir.trim_matches('/');
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        Ok(Self { location, credentials, prefix, client })
    }

    /// Uploads a file unless the bucket already has an identical object. Returns whether it was
    /// uploaded. `digest` is the file's SHA-256, if already known.
    pub async fn upload_if_changed(
        &self,
        name: &str,
        file: &Path,
        digest: Option<&str>,
        caching: HttpCachePolicy,
    ) -> Result<bool, BucketError> {
        let object = format!("{}{name}", self.prefix);
        let failed = |error: io::Error| BucketError::File(file.to_owned(), error);
        let mut content = File::open(file).map_err(failed)?;
        let size = content.metadata().map_err(failed)?.len();
        if size > MAX_UPLOAD_SIZE {
            return Err(BucketError::TooLarge { name: name.to_owned(), size });
        }
        let digest = match digest {
            Some(digest) => digest.to_owned(),
            None => digest::sha256_hex_of_reader(&mut content, |_| Ok(())).map_err(failed)?,
        };
        if self.has_identical_object(&object, &digest, size).await? {
            return Ok(false);
        }
        let mut action = self.location.put_object(Some(&self.credentials), &object);
        let cache_control = match caching {
            HttpCachePolicy::Immutable => "max-age=31536000, immutable",
            HttpCachePolicy::Revalidate => "no-cache",
        };
        let is_document = name.rsplit('.').next() == Some("json");
        let content_type =
            if is_document { "application/json" } else { "application/octet-stream" };
        let headers = [
            ("cache-control", cache_control),
            ("content-type", content_type),
            (S3_DIGEST_HEADER, &digest),
        ];
        for (name, value) in headers {
            action.headers_mut().insert(name, value);
        }
        let limit = S3_REQUEST_TIMEOUT + Duration::from_secs(size / MIN_UPLOAD_RATE);
        content.rewind().map_err(failed)?;
        let mut request = self.client.put(action.sign(limit)).timeout(limit);
        request = request.header(CONTENT_LENGTH, size).body(file_streaming_body(content, size));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        self.send(&object, request).await.map(|_| true)
    }

    /// Downloads an object, or returns `None` if it does not exist or may not be read.
    pub async fn download(&self, name: &str) -> Result<Option<Vec<u8>>, BucketError> {
        let object = format!("{}{name}", self.prefix);
        let action = self.location.get_object(Some(&self.credentials), &object);
        match self.send(&object, self.client.get(action.sign(S3_REQUEST_TIMEOUT))).await {
            Err(BucketError::Refused {
                status: StatusCode::NOT_FOUND | StatusCode::FORBIDDEN,
                ..
            }) => Ok(None),
            body => body.map(Some),
        }
    }

    /// Returns the names of all objects below the prefix.
    pub async fn list(&self) -> Result<Vec<String>, BucketError> {
        let mut action = self.location.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.prefix.as_str());
        // Some servers claim to encode names, and do not. Ours need no encoding.
        action.query_mut().remove("encoding-type");
        let mut names = Vec::new();
        loop {
            let body =
                self.send(&self.prefix, self.client.get(action.sign(S3_REQUEST_TIMEOUT))).await?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page = page.map_err(|error| BucketError::Listing(error.to_string()))?;
            let keys =
                page.contents.iter().filter_map(|object| object.key.strip_prefix(&self.prefix));
            names.extend(keys.map(str::to_owned));
            let Some(token) = page.next_continuation_token else { return Ok(names) };
            action.with_continuation_token(token);
        }
    }

    pub async fn delete(&self, name: &str) -> Result<(), BucketError> {
        let object = format!("{}{name}", self.prefix);
        let action = self.location.delete_object(Some(&self.credentials), &object);
        self.send(&object, self.client.delete(action.sign(S3_REQUEST_TIMEOUT))).await.map(drop)
    }

    /// Sends a request about `object`, and returns the body of a successful response.
    async fn send(&self, object: &str, request: RequestBuilder) -> Result<Vec<u8>, BucketError> {
        let response = request.send().await.map_err(HttpError::Request)?;
        if !response.status().is_success() {
            return Err(error_from_s3_response(object, response).await);
        }
        Ok(http::read_size_limited_body(response, MAX_DOWNLOAD_SIZE).await?)
    }

    /// Returns whether the object exists with the given digest and size.
    async fn has_identical_object(
        &self,
        object: &str,
        digest: &str,
        size: u64,
    ) -> Result<bool, BucketError> {
        let action = self.location.head_object(Some(&self.credentials), object);
        let response = self.client.head(action.sign(S3_REQUEST_TIMEOUT)).send().await;
        let response = response.map_err(HttpError::Request)?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => {
                let header_value =
                    |name| response.headers().get(name).and_then(|value| value.to_str().ok());
                let length =
                    header_value(CONTENT_LENGTH.as_str()).and_then(|text| text.parse().ok());
                Ok(header_value(S3_DIGEST_HEADER) == Some(digest)
                    && length.is_none_or(|length: u64| length == size))
            }
            // Without permission to list the bucket, S3 returns 403 for a missing object.
            StatusCode::FORBIDDEN => Ok(false),
            _ => Err(error_from_s3_response(object, response).await),
        }
    }
}

/// Returns the DNS domain of Amazon's servers in an AWS region.
fn aws_domain(region: &str) -> &'static str {
    match region.split_once('-') {
        Some(("cn", _)) => "amazonaws.com.cn",
        Some(("eusc", _)) => "amazonaws.eu",
        _ => "amazonaws.com",
    }
}

/// Returns a request body that streams the contents of a file.
fn file_streaming_body(file: File, size: u64) -> Body {
    let file = tokio::fs::File::from_std(file).take(size);
    let frames = stream::try_unfold(file, |mut file| async {
        let mut buffer = vec![0; READ_BUFFER_SIZE];
        let count = file.read(&mut buffer).await?;
        buffer.truncate(count);
        Ok::<_, io::Error>((count > 0).then(|| (Frame::data(Bytes::from(buffer)), file)))
    });
    Body::wrap(StreamBody::new(SyncStream::new(frames)))
}

/// Builds an error from an S3 error response, using the message in its XML body.
async fn error_from_s3_response(object: &str, response: Response) -> BucketError {
    let status = response.status();
    let body =
        http::read_size_limited_body(response, MAX_ERROR_BODY_SIZE).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    let element_text = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.to_owned())
    };
    let message = element_text("Message").or_else(|| element_text("Code"));
    BucketError::Refused { object: object.to_owned(), status, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object_url_with_fake_env(target: &str, settings: &[(&str, &str)]) -> Result<String, String> {
        let setting = |name: &str| {
            settings.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let bucket = S3Bucket::new(target, setting).map_err(|error| error.to_string())?;
        Ok(bucket.location.object_url(&format!("{}x.json", bucket.prefix)).to_string())
    }

    #[test]
    fn object_url_follows_from_target_and_environment() {
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        let with = |more: &[(&'static str, &'static str)]| [&keys[..], more].concat();
        let url =
            object_url_with_fake_env("s3://fleet/prod/", &with(&[("AWS_REGION", "eu-west-1")]))
                .unwrap();
        assert_eq!(url, "https://fleet.s3.eu-west-1.amazonaws.com/prod/x.json");
        let url = object_url_with_fake_env(
            "s3://fleet.example.com",
            &with(&[("AWS_REGION", "eu-west-1")]),
        )
        .unwrap();
        assert_eq!(url, "https://s3.eu-west-1.amazonaws.com/fleet.example.com/x.json");
        let url =
            object_url_with_fake_env("s3://fleet", &with(&[("AWS_REGION", "cn-north-1")])).unwrap();
        assert_eq!(url, "https://fleet.s3.cn-north-1.amazonaws.com.cn/x.json");
        let own = with(&[("AWS_ENDPOINT_URL", "https://s3.example.com")]);
        assert_eq!(
            object_url_with_fake_env("s3://fleet", &own).unwrap(),
            "https://s3.example.com/fleet/x.json"
        );
        let message = object_url_with_fake_env("s3://fleet", &keys[..1]).unwrap_err();
        assert_eq!(
            message,
            "s3://fleet: the environment variable AWS_SECRET_ACCESS_KEY is not set"
        );
        assert!(
            object_url_with_fake_env("s3://", &keys)
                .unwrap_err()
                .contains("a bucket name consists of")
        );
    }
}
