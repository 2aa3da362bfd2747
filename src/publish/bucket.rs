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
use reqwest::{Body, Client, Response, StatusCode, header::CONTENT_LENGTH};
use rusty_s3::{Bucket as Place, Credentials, S3Action, UrlStyle};
use sync_wrapper::SyncStream;
use tokio::io::AsyncReadExt as _;
use url::Url;

/// The prefix that marks a publishing destination as an S3 bucket.
pub const SCHEME: &str = "s3://";
/// The timeout of an S3 request, and the lifetime of its signature.
const LIMIT: Duration = Duration::from_secs(300);
/// The slowest expected upload rate in bytes per second. An upload's timeout grows with the file
/// size at this rate.
const SLOWEST: u64 = 100_000;
/// The largest object that S3 servers accept in a single upload.
const LARGEST: u64 = 5 << 30;
const PIECE: usize = 256 * 1024;
/// The maximum size of an S3 error response that is read for its message.
const MOST: usize = 4096;
/// The maximum size of an object that is downloaded from the bucket.
const LONGEST: usize = 1 << 20;
/// The metadata header that stores an object's SHA-256 digest. The server's `ETag` is not
/// necessarily a digest.
const DIGEST: &str = "x-amz-meta-sha256";

/// Why an S3 bucket cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error("{0}: a bucket name consists of letters, digits, dots and dashes")]
    Name(String),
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
    /// The S3 server refused a request.
    #[error(
        "{object}: {status}{}",
        .message.as_ref().map(|text| format!(": {text}")).unwrap_or_default()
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
pub enum Caching {
    /// The object's contents never change, so caches may keep it.
    Immutable,
    /// The object is replaced when the channel changes, so caches must revalidate it.
    Revalidate,
}

/// A client for the objects under one key prefix in an S3 bucket.
pub struct Bucket {
    place: Place,
    credentials: Credentials,
    prefix: String,
    client: Client,
}

impl Bucket {
    /// Creates a client for `s3://BUCKET[/PREFIX]` from the standard AWS environment variables:
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`, `AWS_REGION`, and
    /// `AWS_ENDPOINT_URL` for a server other than Amazon's.
    #[allow(clippy::disallowed_methods)] // S3 tools conventionally take their settings from the environment
    pub fn of_environment(target: &str) -> Result<Self, BucketError> {
        Self::new(target, |name| env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn new(target: &str, setting: impl Fn(&str) -> Option<String>) -> Result<Self, BucketError> {
        let path = target.strip_prefix(SCHEME).unwrap_or(target);
        let (name, folder) = path.split_once('/').unwrap_or((path, ""));
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || !name.chars().all(plain) {
            return Err(BucketError::Name(target.to_owned()));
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
        let other = setting("AWS_ENDPOINT_URL_S3").or_else(|| setting("AWS_ENDPOINT_URL"));
        // A wildcard certificate covers only one label, so a bucket name with dots needs path-style
        // URLs.
        let alone = other.is_some() || name.contains('.');
        let style = if alone { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let server = other.unwrap_or_else(|| format!("https://s3.{region}.{}", domain(&region)));
        let url =
            Url::parse(&server).map_err(|error| BucketError::EndpointUrl(server.clone(), error))?;
        let place = Place::new(url, style, name.to_owned(), region);
        let place = place.map_err(|error| BucketError::Endpoint(server, error))?;
        // Do not follow redirects: a redirected request would need a new signature.
        let client = http::builder(None)?.redirect(reqwest::redirect::Policy::none());
        let client = client.timeout(LIMIT).build().map_err(HttpError::Request)?;
        let folder = folder.trim_matches('/');
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Ok(Self { place, credentials, prefix, client })
    }

    /// Uploads a file unless the bucket already has an identical object. Returns whether it was
    /// uploaded. `digest` is the file's SHA-256, if already known.
    pub async fn put(
        &self,
        name: &str,
        file: &Path,
        digest: Option<&str>,
        caching: Caching,
    ) -> Result<bool, BucketError> {
        let object = format!("{}{name}", self.prefix);
        let failed = |error: io::Error| BucketError::File(file.to_owned(), error);
        let mut content = File::open(file).map_err(failed)?;
        let size = content.metadata().map_err(failed)?.len();
        if size > LARGEST {
            return Err(BucketError::TooLarge { name: name.to_owned(), size });
        }
        let digest = match digest {
            Some(digest) => digest.to_owned(),
            None => digest::sha256(&mut content, |_| Ok(())).map_err(failed)?,
        };
        if self.has(&object, &digest, size).await? {
            return Ok(false);
        }
        let mut action = self.place.put_object(Some(&self.credentials), &object);
        let keeping = match caching {
            Caching::Immutable => "max-age=31536000, immutable",
            Caching::Revalidate => "no-cache",
        };
        let is_document = name.rsplit('.').next() == Some("json");
        let kind = if is_document { "application/json" } else { "application/octet-stream" };
        let headers = [("cache-control", keeping), ("content-type", kind), (DIGEST, &digest)];
        for (name, value) in headers {
            action.headers_mut().insert(name, value);
        }
        let limit = LIMIT + Duration::from_secs(size / SLOWEST);
        content.rewind().map_err(failed)?;
        let mut request = self.client.put(action.sign(limit)).timeout(limit);
        request = request.header(CONTENT_LENGTH, size).body(body(content, size));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let answer = request.send().await.map_err(HttpError::Request)?;
        if answer.status().is_success() {
            return Ok(true);
        }
        Err(refused(&object, answer).await)
    }

    /// Downloads an object. Returns `None` if it does not exist or cannot be read.
    pub async fn read(&self, name: &str) -> Option<Vec<u8>> {
        let object = format!("{}{name}", self.prefix);
        let action = self.place.get_object(Some(&self.credentials), &object);
        let answer = self.client.get(action.sign(LIMIT)).send().await.ok()?;
        let answer = answer.status().is_success().then_some(answer)?;
        http::body(answer, LONGEST).await.ok()
    }

    /// Returns whether the object exists with the given digest and size.
    async fn has(&self, object: &str, digest: &str, size: u64) -> Result<bool, BucketError> {
        let action = self.place.head_object(Some(&self.credentials), object);
        let answer = self.client.head(action.sign(LIMIT)).send().await;
        let answer = answer.map_err(HttpError::Request)?;
        match answer.status() {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => {
                let named = |name| answer.headers().get(name).and_then(|value| value.to_str().ok());
                let length = named(CONTENT_LENGTH.as_str()).and_then(|text| text.parse().ok());
                Ok(named(DIGEST) == Some(digest) && length.is_none_or(|length: u64| length == size))
            }
            // Without permission to list the bucket, S3 returns 403 for a missing object.
            StatusCode::FORBIDDEN => Ok(false),
            _ => Err(refused(object, answer).await),
        }
    }
}

/// Returns the DNS domain of Amazon's servers in an AWS region.
fn domain(region: &str) -> &'static str {
    match region.split_once('-') {
        Some(("cn", _)) => "amazonaws.com.cn",
        Some(("eusc", _)) => "amazonaws.eu",
        _ => "amazonaws.com",
    }
}

/// Returns a request body that streams the contents of a file.
fn body(file: File, size: u64) -> Body {
    let file = tokio::fs::File::from_std(file).take(size);
    let pieces = stream::try_unfold(file, |mut file| async {
        let mut piece = vec![0; PIECE];
        let count = file.read(&mut piece).await?;
        piece.truncate(count);
        Ok::<_, io::Error>((count > 0).then(|| (Frame::data(Bytes::from(piece)), file)))
    });
    Body::wrap(StreamBody::new(SyncStream::new(pieces)))
}

/// Builds an error from an S3 error response, using the message in its XML body.
async fn refused(object: &str, answer: Response) -> BucketError {
    let status = answer.status();
    let body = http::body(answer, MOST).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    let part = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.to_owned())
    };
    let message = part("Message").or_else(|| part("Code"));
    BucketError::Refused { object: object.to_owned(), status, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(target: &str, settings: &[(&str, &str)]) -> Result<String, String> {
        let setting = |name: &str| {
            settings.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let bucket = Bucket::new(target, setting).map_err(|error| error.to_string())?;
        Ok(bucket.place.object_url(&format!("{}x.json", bucket.prefix)).to_string())
    }

    #[test]
    fn a_target_and_the_environment_say_where_a_file_goes() {
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
        let with = |more: &[(&'static str, &'static str)]| [&keys[..], more].concat();
        let url = made("s3://fleet/prod/", &with(&[("AWS_REGION", "eu-west-1")])).unwrap();
        assert_eq!(url, "https://fleet.s3.eu-west-1.amazonaws.com/prod/x.json");
        let url = made("s3://fleet.example.com", &with(&[("AWS_REGION", "eu-west-1")])).unwrap();
        assert_eq!(url, "https://s3.eu-west-1.amazonaws.com/fleet.example.com/x.json");
        let url = made("s3://fleet", &with(&[("AWS_REGION", "cn-north-1")])).unwrap();
        assert_eq!(url, "https://fleet.s3.cn-north-1.amazonaws.com.cn/x.json");
        let own = with(&[("AWS_ENDPOINT_URL", "https://s3.example.com")]);
        assert_eq!(made("s3://fleet", &own).unwrap(), "https://s3.example.com/fleet/x.json");
        let said = made("s3://fleet", &keys[..1]).unwrap_err();
        assert_eq!(said, "s3://fleet: the environment variable AWS_SECRET_ACCESS_KEY is not set");
        assert!(made("s3://", &keys).unwrap_err().contains("a bucket name consists of"));
    }
}
