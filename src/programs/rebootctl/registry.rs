//! `rebootctl list-tags`: asks a container registry for a repository's tags, or for an image's manifest (OCI
//! distribution specification), on behalf of the executor, which has no network access.

use std::{io, path::Path, time::Duration};

use lockkeeper_core::image_name::DOCKER_HUB;
use lockkeeper_http::{
    HttpClientOptions, HttpProxy, build_client_with_proxy, describe_request_error,
    read_size_limited_body,
};
use lockkeeper_workloads::container_images::newer_tags::{
    Platform, RegistryLogin, TagRequest, find_newer_tags,
};
use reqwest::{
    Client, Method, RequestBuilder, Response, StatusCode,
    header::{ACCEPT, HeaderName, LINK, WWW_AUTHENTICATE},
};
use serde_json::Value;
use url::Url;

use crate::{error::CliError, output::print_json};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_PAGES: usize = 50;
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// Reads a [`TagRequest`], and prints the answer or an error, as JSON.
pub(crate) async fn run_list_tags_command() -> Result<u8, CliError> {
    let request: TagRequest = serde_json::from_reader(io::stdin())
        .map_err(|_| CliError::failed("the request is not valid"))?;
    let mut tags = ask(&request, "https").await;
    if tags.is_err() && request.allows_http {
        tags = ask(&request, "http").await;
    }
    print_json(&tags.map(|all| {
        if request.platform.is_some() || request.wants_head {
            all
        } else {
            find_newer_tags(&request.tag, &all)
        }
    }))
}

#[derive(Clone)]
enum Authorization<'a> {
    Basic(Option<&'a RegistryLogin>),
    Bearer(String),
}

impl Authorization<'_> {
    async fn send(&self, request: RequestBuilder) -> Result<Response, String> {
        let request = match self {
            Self::Basic(None) => request,
            Self::Basic(Some(login)) => request.basic_auth(&login.user, Some(&login.password)),
            Self::Bearer(token) => request.bearer_auth(token),
        };
        request.send().await.map_err(|error| describe_request_error(&error))
    }
}

async fn ask(request: &TagRequest, scheme: &str) -> Result<Vec<String>, String> {
    let host =
        if request.registry == DOCKER_HUB { "registry-1.docker.io" } else { &request.registry };
    let ca_file = Path::new("/etc/docker/certs.d").join(&request.registry).join("ca.crt");
    let options = HttpClientOptions {
        ca_file: ca_file.exists().then_some(&ca_file),
        identity: None,
        timeout: REQUEST_TIMEOUT,
    };
    let client = build_client_with_proxy(&options, HttpProxy::FromEnvironment)
        .map_err(|error| error.to_string())?;
    let (wanted, accept) = if request.platform.is_some() || request.wants_head {
        (format!("manifests/{}", request.tag), MANIFEST_TYPES)
    } else {
        ("tags/list?n=1000".to_owned(), "*/*")
    };
    let method = if request.wants_head { Method::HEAD } else { Method::GET };
    let build = |url: &Url| client.request(method.clone(), url.clone()).header(ACCEPT, accept);
    let first = format!("{scheme}://{host}/v2/{}/{wanted}", request.path);
    let mut url = Url::parse(&first).map_err(|error| error.to_string())?;
    let (mut authorization, mut tags) = (Authorization::Basic(None), Vec::new());
    for _ in 0..MAX_PAGES {
        let mut response = authorization.send(build(&url)).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            authorization =
                authorize(&client, request, &url, header(&response, &WWW_AUTHENTICATE)).await?;
            response = authorization.send(build(&url)).await?;
        }
        if request.wants_head {
            return Ok(vec![
                header(&response, &HeaderName::from_static("docker-content-digest")).to_owned(),
            ]);
        }
        let next = header(&response, &LINK).split(['<', '>']).nth(1).map(|link| url.join(link));
        let page = read_json(response).await?;
        if let Some(platform) = &request.platform {
            return manifest_digest(&page, &request.tag, platform).map(|digest| vec![digest]);
        }
        tags.extend(
            page["tags"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .map(str::to_owned),
        );
        match next {
            None => return Ok(tags),
            Some(Ok(next)) if next.origin() == url.origin() => url = next,
            Some(_) => return Err("the list of tags goes on at another server".to_owned()),
        }
    }
    Err("the repository has too many tags".to_owned())
}

/// Returns the digest of the manifest for `platform`. `document` has the digest `own`, and is an index
/// of several platforms, or else that manifest.
fn manifest_digest(document: &Value, own: &str, platform: &Platform) -> Result<String, String> {
    let mut digest = Some(own);
    if let Some(all) = document["manifests"].as_array() {
        let fits = |entry: &&Value| {
            entry["platform"]["os"] == "linux"
                && entry["platform"]["architecture"] == platform.architecture
        };
        let differs = |entry: &&Value| {
            entry["platform"]["variant"].as_str().unwrap_or_default() != platform.variant
        };
        digest =
            all.iter().filter(fits).min_by_key(differs).and_then(|entry| entry["digest"].as_str());
    }
    let digits = digest.and_then(|digest| digest.strip_prefix("sha256:"));
    digits
        .map(str::to_owned)
        .ok_or_else(|| format!("it lists no image for {}", platform.architecture))
}

/// Answers the `challenge` of the registry at `url`.
async fn authorize<'a>(
    client: &Client,
    request: &'a TagRequest,
    url: &Url,
    challenge: &str,
) -> Result<Authorization<'a>, String> {
    let login = Authorization::Basic(request.login.as_ref());
    if !challenge.to_ascii_lowercase().starts_with("bearer ") {
        return Ok(login);
    }
    let realm = parameter(challenge, "realm").and_then(|realm| Url::parse(realm).ok());
    let realm = realm.filter(|realm| realm.scheme() == "https" || url.scheme() == "http");
    let mut realm = realm.ok_or("the registry names no secure server for tokens")?;
    let service = parameter(challenge, "service").map(|service| ("service", service));
    realm
        .query_pairs_mut()
        .extend_pairs(service)
        .append_pair("scope", &format!("repository:{}:pull", request.path));
    let answer = read_json(login.send(client.get(realm)).await?).await?;
    let token = answer["token"].as_str().or(answer["access_token"].as_str());
    Ok(Authorization::Bearer(token.ok_or("the registry has given no token")?.to_owned()))
}

/// Returns a quoted parameter of a `WWW-Authenticate` header.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let parts: Vec<&str> = challenge.split('"').collect();
    let is_named = |before: &str| {
        before.strip_suffix('=').and_then(|key| key.rsplit([' ', ',']).next()) == Some(name)
    };
    parts.as_chunks().0.iter().find_map(|&[before, value]| is_named(before).then_some(value))
}

fn header<'a>(response: &'a Response, name: &HeaderName) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

async fn read_json(response: Response) -> Result<Value, String> {
    if !response.status().is_success() {
        return Err(format!("the registry answers {}", response.status()));
    }
    let body = read_size_limited_body(response, MAX_RESPONSE_BYTES)
        .await
        .map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|_| "the registry's answer is not JSON".to_owned())
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
    };

    use super::*;

    /// Serves two pages of tags to the holder of a token, which needs the login `ci:secret`.
    fn spawn_registry(last_link: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let challenge =
            format!(r#"WWW-Authenticate: Bearer realm="http://{address}/token",service="lab""#);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut buffer = [0; 2048];
                let count = stream.read(&mut buffer).unwrap();
                let has = |text| String::from_utf8_lossy(&buffer[..count]).contains(text);
                let (status, header, body) = if has("service=lab&scope=repository%3Aweb%3Apull")
                    && has("Basic Y2k6c2VjcmV0")
                {
                    (200, "Server: lab", r#"{"token": "t"}"#)
                } else if !has("Bearer t") {
                    (401, challenge.as_str(), "")
                } else if has("last=") {
                    (200, last_link, r#"{"tags": ["1.1"]}"#)
                } else {
                    (
                        200,
                        r#"Link: </v2/web/tags/list?last=1.0>; rel="next""#,
                        r#"{"tags": ["1.0"]}"#,
                    )
                };
                write!(
                    stream,
                    "HTTP/1.1 {status} x\r\n{header}\r\nConnection: close\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        address
    }

    async fn list(last_link: &'static str, password: &str) -> Result<Vec<String>, String> {
        let request = TagRequest {
            registry: spawn_registry(last_link),
            path: "web".to_owned(),
            tag: "1.0".to_owned(),
            platform: None,
            wants_head: false,
            allows_http: true,
            login: Some(RegistryLogin { user: "ci".to_owned(), password: password.to_owned() }),
        };
        ask(&request, "http").await
    }

    #[tokio::test]
    async fn pages_are_read_with_a_token_that_goes_to_no_other_server() {
        assert_eq!(list("Server: lab", "secret").await.unwrap(), ["1.0", "1.1"]);
        assert_eq!(
            list("Server: lab", "wrong").await.unwrap_err(),
            "the registry answers 401 Unauthorized"
        );
        let elsewhere = list("Link: <http://127.0.0.1:1/>", "secret").await;
        assert_eq!(elsewhere.unwrap_err(), "the list of tags goes on at another server");
    }

    #[test]
    fn the_manifest_of_an_index_is_that_of_the_platform_and_its_variant() {
        let entry = |os, architecture, variant, digest| serde_json::json!({"digest": digest, "platform": {"os": os, "architecture": architecture, "variant": variant}});
        let index = serde_json::json!({"manifests": [entry("windows", "amd64", None, "sha256:a"), entry("linux", "amd64", None, "sha256:b"), entry("linux", "arm", Some("v6"), "sha256:c"), entry("linux", "arm", Some("v7"), "sha256:d"), entry("linux", "arm64", Some("v8"), "sha256:e")]});
        let find = |document, architecture: &str, variant: &str| {
            manifest_digest(
                document,
                "sha256:own",
                &Platform { architecture: architecture.to_owned(), variant: variant.to_owned() },
            )
            .ok()
        };
        for (architecture, variant, expected) in [
            ("amd64", "", Some("b")),
            ("arm", "v7", Some("d")),
            ("arm64", "", Some("e")),
            ("s390x", "", None),
        ] {
            assert_eq!(find(&index, architecture, variant).as_deref(), expected);
        }
        assert_eq!(find(&serde_json::json!({"layers": []}), "amd64", "").as_deref(), Some("own"));
    }
}
