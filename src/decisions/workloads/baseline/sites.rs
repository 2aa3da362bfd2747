//! Finds the sites of known web servers and proxies. Nothing may be sent to a port that does not
//! speak HTTP, so the configuration decides for the programs that also forward plain TCP.

use core::net::{IpAddr, SocketAddr};

use super::observed::{ListeningSocket, Port, Site};

/// Limits the requests to a server with many virtual hosts.
const MAX_SITES_OF_SERVER: usize = 16;
/// Ends a loop of includes.
const MAX_INCLUDES: usize = 200;
const TLS_PORTS: [u16; 2] = [443, 8443];

/// Returns the texts of the files at an absolute path, whose last part may have a `*`.
pub type ReadFiles<'a> = &'a dyn Fn(&str) -> Vec<String>;

/// A port that a server's configuration gives to HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HttpPort {
    address: Option<IpAddr>,
    number: u16,
    tls: bool,
    name: Option<String>,
}

impl HttpPort {
    /// Parses `80`, `*:80`, `:80`, `192.0.2.1:80` or `[::]:80`.
    fn parse(text: &str, options: &[impl AsRef<str>]) -> Option<Self> {
        let has = |wanted: &str| options.iter().any(|option| option.as_ref() == wanted);
        let (host, number) = text.rsplit_once(':').unwrap_or(("", text));
        let address = match host.trim_matches(['[', ']']) {
            "" | "*" => None,
            host => Some(host.parse::<IpAddr>().ok()?).filter(|address| !address.is_unspecified()),
        };
        let is_plain = !["proxy_protocol", "accept-proxy", "quic"].into_iter().any(has);
        is_plain.then_some(Self {
            address,
            number: number.parse().ok()?,
            tls: has("ssl"),
            name: None,
        })
    }

    fn usual(number: u16) -> Self {
        Self { number, tls: TLS_PORTS.contains(&number), ..Self::default() }
    }
}

/// Returns the sites of the service that runs `program` and has `listeners`.
#[must_use]
pub fn find_sites(program: &str, listeners: &[&ListeningSocket], read: ReadFiles<'_>) -> Vec<Site> {
    let ports = match program.rsplit('/').next().unwrap_or_default() {
        "nginx" => nginx_ports(&nginx_statements("nginx.conf", &mut 0, read)),
        "haproxy" => haproxy_ports(&read("/etc/haproxy/haproxy.cfg").join("\n")),
        "apache2" => {
            let named = apache_ports(&read("/etc/apache2/sites-enabled/*.conf").join("\n"));
            listeners.iter().map(|open| HttpPort::usual(open.port.number)).chain(named).collect()
        }
        "httpd" | "caddy" | "lighttpd" | "traefik" | "varnishd" => {
            [80, 443].map(HttpPort::usual).into()
        }
        _ => Vec::new(),
    };
    let mut sites: Vec<Site> = Vec::new();
    for port in &ports {
        let open = listeners.iter().filter(|open| {
            open.port == Port::tcp(port.number)
                && (open.address.is_unspecified()
                    || port.address.is_none_or(|address| address == open.address))
        });
        let Some(local) = open.map(|open| open.local_connect_address()).min() else { continue };
        let site = Site {
            address: SocketAddr::new(port.address.unwrap_or(local.ip()), port.number),
            // One virtual host turns TLS on for its whole port.
            tls: ports.iter().any(|other| other.tls && other.number == port.number),
            name: port.name.clone(),
        };
        if sites.len() < MAX_SITES_OF_SERVER
            && sites.iter().all(|known| known.fact_name() != site.fact_name())
        {
            sites.push(site);
        }
    }
    sites
}

/// Returns whether `name` is a plain host name. A URL with an address would lead to that address.
fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.split('.').all(is_label)
        && name
            .rsplit('.')
            .next()
            .is_some_and(|last| last.starts_with(|first: char| first.is_ascii_alphabetic()))
}

/// Returns the statements of nginx's files at `path`, and of those that they include. Each has its
/// words, and the `;`, `{` or `}` that ends it.
fn nginx_statements(
    path: &str,
    includes: &mut usize,
    read: ReadFiles<'_>,
) -> Vec<(Vec<String>, char)> {
    let directory = if path.starts_with('/') { "" } else { "/etc/nginx/" };
    let text = read(&format!("{directory}{path}")).join("\n");
    let (mut statements, mut words, mut word) = (Vec::new(), Vec::new(), String::new());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '#' if word.is_empty() => _ = characters.find(|next| *next == '\n'),
            '"' | '\'' if word.is_empty() => {
                while let Some(next) = characters.next().filter(|next| *next != character) {
                    word.extend(if next == '\\' { characters.next() } else { Some(next) });
                }
            }
            '{' if word.ends_with('$') => _ = characters.find(|next| *next == '}'),
            ';' | '{' | '}' => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                match &std::mem::take(&mut words)[..] {
                    [first, path] if first == "include" && *includes < MAX_INCLUDES => {
                        *includes += 1;
                        statements.extend(nginx_statements(path, includes, read));
                    }
                    words => statements.push((words.to_vec(), character)),
                }
            }
            _ if character.is_whitespace() => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
            }
            _ => word.push(character),
        }
    }
    statements
}

fn nginx_ports(statements: &[(Vec<String>, char)]) -> Vec<HttpPort> {
    let (mut blocks, mut ports, mut own, mut name) = (Vec::new(), Vec::new(), Vec::new(), None);
    for (words, end) in statements {
        let is_in_server = blocks == ["http", "server"];
        match (end, &words[..]) {
            ('{', _) => blocks.push(words.first().map_or("", String::as_str)),
            ('}', _) => {
                if is_in_server {
                    let name = name.take();
                    ports.extend(own.drain(..).map(|port| HttpPort { name: name.clone(), ..port }));
                }
                blocks.pop();
            }
            (_, [first, address, options @ ..]) if is_in_server && first == "listen" => {
                own.extend(HttpPort::parse(address, options));
            }
            (_, [first, names @ ..]) if is_in_server && first == "server_name" => {
                name = name.or(names.iter().find(|name| is_host_name(name)).cloned());
            }
            _ => {}
        }
    }
    ports
}

/// Returns the ports of the sections that are in `mode http`, by their own word or by the defaults.
fn haproxy_ports(text: &str) -> Vec<HttpPort> {
    let (mut ports, mut own) = (Vec::new(), Vec::new());
    let (mut is_in_defaults, mut default_is_http, mut is_http) = (false, false, false);
    for line in text.lines().chain(["backend"]) {
        match line.split('#').next().unwrap_or_default().split_whitespace().collect::<Vec<_>>()[..]
        {
            [
                section
                @ ("defaults" | "frontend" | "listen" | "backend" | "peers" | "log-forward"),
                ref rest @ ..,
            ] => {
                ports.extend(own.drain(..).filter(|_| is_http));
                default_is_http = if is_in_defaults { is_http } else { default_is_http };
                is_in_defaults = section == "defaults";
                // `from` names other defaults than the last.
                is_http = default_is_http
                    && matches!(section, "frontend" | "listen")
                    && !rest.contains(&"from");
            }
            ["mode", mode] => is_http = mode == "http",
            ["bind", addresses, ref options @ ..] => {
                own.extend(
                    addresses.split(',').filter_map(|address| HttpPort::parse(address, options)),
                );
            }
            _ => {}
        }
    }
    ports
}

fn apache_ports(text: &str) -> Vec<HttpPort> {
    let (mut ports, mut host) = (Vec::new(), None);
    for line in text.to_ascii_lowercase().lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["<virtualhost", address, ..] => {
                let port = HttpPort::parse(address.trim_end_matches('>'), &[""]);
                host = port
                    .map(|port| HttpPort { address: port.address, ..HttpPort::usual(port.number) });
            }
            ["servername", name] if is_host_name(name) => {
                ports.extend(
                    host.take().map(|port| HttpPort { name: Some(name.to_owned()), ..port }),
                );
            }
            _ => {}
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the URLs of a server that listens on a few ports, and has `main` and `included` as its files.
    fn urls(program: &str, main: &str, included: &str) -> Vec<String> {
        let open = |number| ListeningSocket {
            port: Port::tcp(number),
            address: [0, 0, 0, 0].into(),
            backlog: 511,
            unit: String::new(),
        };
        let listeners = [80, 443, 5432].map(open);
        let read = |path: &str| vec![if path.contains('*') { included } else { main }.to_owned()];
        find_sites(program, &listeners.each_ref(), &read).iter().map(Site::url).collect()
    }

    #[test]
    fn only_ports_that_speak_http_are_sites() {
        let main = "stream { server { listen 5432; } }\nhttp { log_format a '{\\'}'; include sites/*; } # {";
        let sites = "server { listen 80; listen [::]:80; server_name _; location / { return 200 ${a}; } }
            server { listen 443 ssl; listen 81; server_name *.example.com 192.0.2.1 shop.example.com; }
            server { listen 443; server_name \"wiki\"; } server { listen 5432 proxy_protocol; }";
        assert_eq!(
            urls("/usr/sbin/nginx", main, sites),
            ["http://127.0.0.1:80/", "https://shop.example.com:443/", "https://wiki:443/"]
        );
        let haproxy = "defaults\n mode http\nlisten db\n bind :5432\n mode tcp\nfrontend web\n bind *:443 ssl crt a";
        assert_eq!(urls("/usr/sbin/haproxy", haproxy, ""), ["https://127.0.0.1:443/"]);
        let apache = "<VirtualHost *:443>\n ServerName shop.example.com\n</VirtualHost>";
        assert_eq!(urls("/usr/sbin/apache2", "", apache)[3], "https://shop.example.com:443/");
        assert_eq!(
            urls("/usr/bin/caddy", "", ""),
            ["http://127.0.0.1:80/", "https://127.0.0.1:443/"]
        );
        assert_eq!(urls("/usr/bin/redis-server", main, sites), [""; 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(68), ..ProptestConfig::default() })]

        #[test]
        fn a_name_cannot_change_the_url(name in "[a1./@:#é;{}'$ -]{0,12}") {
            let main = format!("http {{ server {{ listen 80; server_name {name}; }} }}");
            for url in urls("nginx", &main, "") {
                let host = url.strip_prefix("http://").unwrap().strip_suffix(":80/").unwrap();
                prop_assert!(host == "127.0.0.1" || (host.contains('a') && !host.contains(['/', '@', ':', '#'])));
            }
        }
    }
}
