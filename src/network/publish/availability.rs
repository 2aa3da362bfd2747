//! Asks package archives whether they have files, without downloading them.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use lockkeeper_http::{self as http, HttpError};
use reqwest::{Client, StatusCode};
use url::Url;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENT_REQUESTS: usize = 8;

/// A server's answer to whether it has a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Availability {
    Present,
    Gone,
    /// The server has not answered, or not for this client. Nodes may still reach it.
    Unknown(String),
}

/// Returns the availability of each of `urls`.
pub async fn check_urls<'a>(
    urls: impl IntoIterator<Item = &'a str>,
) -> Result<BTreeMap<&'a str, Availability>, HttpError> {
    let client = http::base_http_client_builder(None)?
        .timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(HttpError::Build)?;
    let mut by_server: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for url in urls {
        by_server.entry(url.split('/').take(3).collect()).or_default().push(url);
    }
    let mut found = BTreeMap::new();
    for urls in by_server.values() {
        // Do not wait for an unreachable server once for each file.
        if let Err(why) = check_url(&client, urls[0]).await {
            found.extend(urls.iter().map(|url| (*url, Availability::Unknown(why.clone()))));
            continue;
        }
        let checks = stream::iter(urls).map(|url| async {
            (*url, check_url(&client, url).await.unwrap_or_else(Availability::Unknown))
        });
        found.extend(checks.buffer_unordered(CONCURRENT_REQUESTS).collect::<Vec<_>>().await);
    }
    Ok(found)
}

/// Fails if the server cannot be asked at all.
async fn check_url(client: &Client, text: &str) -> Result<Availability, String> {
    let url = Url::parse(text).map_err(|error| format!("{text}: {error}"))?;
    if url.scheme() == "file" {
        let exists = url.to_file_path().is_ok_and(|path| path.exists());
        return Ok(if exists {
            Availability::Present
        } else {
            Availability::Unknown(format!("{url}: not on this machine"))
        });
    }
    let response = client.head(url).send().await;
    let response =
        response.map_err(|error| format!("{text}: {}", http::describe_request_error(&error)))?;
    Ok(match response.status() {
        status if status.is_success() => Availability::Present,
        StatusCode::NOT_FOUND | StatusCode::GONE => Availability::Gone,
        status => Availability::Unknown(format!("{text}: {status}")),
    })
}
