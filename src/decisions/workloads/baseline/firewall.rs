//! Finds the tables of the packet filter that drop incoming packets, and the networks that it translates. Rules for
//! certain addresses do not count: bans and the rules of container networks come and go.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The services that load a firewall. `nftables` flushes the rules of all others, so they follow it once more.
pub const FIREWALL_SERVICES: [&str; 7] = [
    "netfilter-persistent.service",
    "iptables.service",
    "ip6tables.service",
    "ferm.service",
    "shorewall.service",
    "ufw.service",
    "firewalld.service",
];
pub const NFTABLES_SERVICE: &str = "nftables.service";
/// They add their bans to a firewall, and have lost them with it.
pub const BAN_SERVICES: [&str; 3] =
    ["fail2ban.service", "sshguard.service", "crowdsec-firewall-bouncer.service"];

const DROP: &str = "DROP";
const INPUT: &str = "INPUT";
const NAT_OF_GUESTS: &str = "nat of the guests in ";

/// For each table and chain, the targets that a packet of any sender can reach.
#[derive(Default)]
struct Rules(BTreeMap<(String, String), BTreeSet<String>>);

impl Rules {
    fn add(&mut self, table: &str, chain: &str, target: &str) {
        self.0.entry((table.to_owned(), chain.to_owned())).or_default().insert(target.to_owned());
    }

    fn dropping_tables(mut self) -> BTreeSet<String> {
        let mut due: Vec<_> = self.0.keys().filter(|(_, chain)| chain == INPUT).cloned().collect();
        let mut found = BTreeSet::new();
        while let Some(chain) = due.pop() {
            for target in self.0.remove(&chain).unwrap_or_default() {
                if target == DROP {
                    found.insert(chain.0.clone());
                }
                due.push((chain.0.clone(), target));
            }
        }
        found
    }
}

/// Returns whether this name from the functions below is a rule for NAT, and not a table.
#[must_use]
pub fn is_nat(name: &str) -> bool {
    name.starts_with("nat ")
}

/// Returns whether this name is the NAT that libvirt, LXC or Incus has set up for a network of guests.
#[must_use]
pub fn is_nat_of_guests(name: &str) -> bool {
    name.starts_with(NAT_OF_GUESTS)
}

fn nat_name(source: Option<&str>) -> String {
    format!("nat {}", source.unwrap_or("all").trim_end_matches("/32"))
}

/// The rules for guests exclude their own network. Those of Docker exclude its bridge, or name a protocol. Other
/// programs use chains of their own.
fn nat_of_iptables(words: &[&str]) -> Option<String> {
    let after = |option| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
    if words[1] == "PREROUTING" && after("-j") == Some("DNAT") {
        return Some(format!("nat port {}", after("--dport")?));
    }
    let excludes = |option| words.windows(2).any(|pair| pair == ["!", option]);
    if after("-j") == Some("MASQUERADE")
        && excludes("-d")
        && let Some(network) = after("-s").filter(|source| after("-d") == Some(source))
    {
        return Some(format!("{NAT_OF_GUESTS}{network}"));
    }
    let is_of_engine = excludes("-o")
        || words.contains(&"-p")
        || (excludes("-d") && after("-j") == Some("MASQUERADE"));
    (words[1] == "POSTROUTING"
        && matches!(after("-j"), Some("MASQUERADE" | "SNAT"))
        && !is_of_engine)
        .then(|| nat_name(after("-s")))
}

fn nat_of_nftables(statements: &[Value]) -> Option<String> {
    let matches = || statements.iter().map(|statement| &statement["match"]);
    if statements.iter().any(|one| one.get("dnat").is_some()) {
        let port = matches().find(|one| one["left"]["payload"]["field"] == "dport")?;
        return Some(format!("nat port {}", port["right"].as_u64()?));
    }
    let is_of_engine = matches().filter(|one| one["op"] == "!=").any(|one| {
        one["left"]["meta"]["key"] == "oifname" || one["left"]["payload"]["field"] == "daddr"
    });
    let address = |field: &str| {
        let right = &matches().find(|one| one["left"]["payload"]["field"] == field)?["right"];
        match right["prefix"]["addr"].as_str() {
            Some(address) => Some(format!("{address}/{}", right["prefix"]["len"])),
            None => right.as_str().map(str::to_owned),
        }
    };
    statements.iter().find(|one| one.get("masquerade").or_else(|| one.get("snat")).is_some())?;
    match address("saddr") {
        source if !is_of_engine => Some(nat_name(source.as_deref())),
        Some(network) if address("daddr").as_ref() == Some(&network) => {
            Some(format!("{NAT_OF_GUESTS}{network}"))
        }
        _ => None,
    }
}

/// Reads the output of `iptables-save`, for the `family` `ip` or `ip6`.
#[must_use]
pub fn tables_of_iptables(family: &str, saved: &str) -> BTreeSet<String> {
    let (mut rules, mut table) = (Rules::default(), String::new());
    let mut nat = BTreeSet::new();
    for line in saved.lines() {
        // A comment or a log prefix is in quotes, and may look like options.
        let line = line.replace("\\\"", "");
        let words: Vec<&str> = line.split('"').step_by(2).flat_map(str::split_whitespace).collect();
        match words[..] {
            [name] if name.starts_with('*') => table = format!("{family} {}", &name[1..]),
            [":INPUT", policy, ..] => rules.add(&table, INPUT, policy),
            ["-A", chain, ..] => {
                nat.extend(nat_of_iptables(&words));
                let is_for_some = words.windows(2).any(|pair| {
                    pair[0] != "!" && ["-s", "-d", "--dst-type", "--match-set"].contains(&pair[1])
                });
                let target = words.windows(2).find(|pair| ["-j", "-g"].contains(&pair[0]));
                if let Some(&[_, target]) = target.filter(|_| !is_for_some) {
                    rules.add(&table, chain, if target == "REJECT" { DROP } else { target });
                }
            }
            _ => {}
        }
    }
    &rules.dropping_tables() | &nat
}

/// Reads the output of `nft --json list ruleset` (libnftables-json(5)).
#[must_use]
pub fn tables_of_nftables(json: &str) -> BTreeSet<String> {
    let (mut rules, all) =
        (Rules::default(), serde_json::from_str::<Value>(json).unwrap_or_default());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let table_of =
        |object: &Value| format!("{} {}", text(&object["family"]), text(&object["table"]));
    // Its own names are kept apart from the two fixed ones.
    let chain_of = |name: &Value| format!("chain {}", text(name));
    let (mut nat, mut nat_chains) = (BTreeSet::new(), BTreeSet::new());
    for item in all["nftables"].as_array().into_iter().flatten() {
        let (chain, rule) = (&item["chain"], &item["rule"]);
        if chain["hook"] == "input" {
            let target =
                if chain["policy"] == "drop" { DROP.to_owned() } else { chain_of(&chain["name"]) };
            rules.add(&table_of(chain), INPUT, &target);
        }
        // A chain with the hook's name in capitals belongs to iptables, which prints it better.
        let hook = text(&chain["hook"]);
        if hook.ends_with("routing") && chain["name"] != hook.to_uppercase() {
            nat_chains.insert((table_of(chain), text(&chain["name"])));
        }
        let Some(statements) = rule["expr"].as_array() else { continue };
        if nat_chains.contains(&(table_of(rule), text(&rule["chain"]))) {
            nat.extend(nat_of_nftables(statements));
        }
        // A match of iptables is opaque here, and may be a set of addresses.
        let is_for_some = |statement: &Value| {
            let (comparison, field) = (&statement["match"], statement["match"]["left"].to_string());
            statement.get("xt").is_some()
                || (comparison["op"] != "!="
                    && (field.contains("\"saddr\"") || field.contains("\"daddr\"")))
        };
        if statements.iter().any(is_for_some) {
            continue;
        }
        let mapped = statements
            .iter()
            .filter_map(|statement| statement["vmap"]["data"]["set"].as_array())
            .flatten();
        for verdict in statements.iter().chain(mapped.map(|pair| &pair[1])) {
            let target = match verdict.get("jump").or_else(|| verdict.get("goto")) {
                Some(jump) => chain_of(&jump["target"]),
                None if verdict.get("drop").or_else(|| verdict.get("reject")).is_some() => {
                    DROP.to_owned()
                }
                None => continue,
            };
            rules.add(&table_of(rule), &chain_of(&rule["chain"]), &target);
        }
    }
    &rules.dropping_tables() | &nat
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn iptables_drops_only_with_a_policy_or_a_rule_for_any_sender() {
        for (rules, drops) in [
            (":INPUT DROP [0:0]", true),
            (
                ":INPUT ACCEPT [0:0]|:FORWARD DROP [0:0]|-A DOCKER -j DROP|-A FORWARD -j DOCKER",
                false,
            ),
            (
                "-A INPUT -j own|-A own -j own|-A own -p tcp -m tcp --dport 25 -j REJECT --reject-with tcp-reset",
                true,
            ),
            ("-A INPUT ! -s 10.0.0.0/8 -j DROP", true),
            (
                "-A INPUT -j f2b|-A f2b -s 192.0.2.7/32 -j REJECT|-A f2b -m set --match-set bans src -j DROP",
                false,
            ),
            ("-A INPUT -s 192.0.2.7/32 -j logged|-A logged -j DROP", false),
            (r#"-A INPUT -m comment --comment "a \" -j DROP" -j ACCEPT"#, false),
        ] {
            let found = tables_of_iptables(
                "ip6",
                &format!("*filter\n{}\nCOMMIT\n", rules.replace('|', "\n")),
            );
            assert_eq!(
                Vec::from_iter(found),
                Vec::from_iter(drops.then_some("ip6 filter")),
                "{rules}"
            );
        }
    }

    #[test]
    fn nftables_drops_only_with_a_policy_or_a_rule_for_any_sender() {
        let sender = |op| json!({"match": {"op": op, "left": {"payload": {"protocol": "ip", "field": "saddr"}}, "right": "@bans"}});
        let reject = json!({"reject": null});
        for (hook, policy, statements, drops) in [
            ("input", "drop", json!([]), true),
            ("forward", "drop", json!([reject]), false),
            ("input", "accept", json!([reject]), true),
            ("input", "accept", json!([sender("=="), reject]), false),
            ("input", "accept", json!([sender("!="), reject]), true),
            ("input", "accept", json!([{"xt": null}, reject]), false),
            (
                "input",
                "accept",
                json!([{"vmap": {"data": {"set": [["invalid", {"drop": null}]]}}}]),
                true,
            ),
        ] {
            let ruleset = json!({"nftables": [
                {"chain": {"family": "inet", "table": "own", "name": "in", "hook": hook, "policy": policy}},
                {"rule": {"family": "inet", "table": "own", "chain": "in", "expr": [{"jump": {"target": "zone"}}]}},
                {"rule": {"family": "inet", "table": "own", "chain": "zone", "expr": statements}},
            ]});
            let found = tables_of_nftables(&ruleset.to_string());
            assert_eq!(
                Vec::from_iter(found),
                Vec::from_iter(drops.then_some("inet own")),
                "{ruleset}"
            );
        }
    }

    #[test]
    fn the_nat_of_an_administrator_and_of_guests_counts_but_not_that_of_an_engine() {
        let saved = "*nat\n-A POSTROUTING -s 10.8.0.0/24 -o eth0 -j MASQUERADE\n-A POSTROUTING -j SNAT --to-source 192.0.2.1\n\
            -A PREROUTING -p tcp -m tcp --dport 8080 -j DNAT --to-destination 10.0.3.10:80\n\
            -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE\n-A LIBVIRT_PRT -s 192.168.122.0/24 -j MASQUERADE\n\
            -A POSTROUTING -s 10.0.3.0/24 ! -d 10.0.3.0/24 -j MASQUERADE\n\
            -A POSTROUTING -s 172.17.0.2/32 -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j MASQUERADE\n";
        assert_eq!(
            Vec::from_iter(tables_of_iptables("ip", saved)),
            ["nat 10.8.0.0/24", "nat all", "nat of the guests in 10.0.3.0/24", "nat port 8080"]
        );
        let rule = |chain, addr| {
            let source = json!({"op": "==", "left": {"payload": {"field": "saddr"}}, "right": {"prefix": {"addr": addr, "len": 24}}});
            json!({"rule": {"family": "ip", "table": "own", "chain": chain, "expr": [{"match": source}, {"masquerade": null}]}})
        };
        let out = json!({"chain": {"family": "ip", "table": "own", "name": "out", "hook": "postrouting"}});
        let ruleset =
            json!({"nftables": [out, rule("out", "10.9.0.0"), rule("engine", "10.88.0.0")]});
        assert_eq!(Vec::from_iter(tables_of_nftables(&ruleset.to_string())), ["nat 10.9.0.0/24"]);
    }

    proptest! {
        #[test]
        fn nothing_drops_without_a_verdict(text in r#"(\*filter|\*é|:INPUT|-A|INPUT|-j|-g|own|!|-s|["\\ \n]){0,40}"#) {
            prop_assert!(tables_of_iptables("ip", &text).is_empty() && tables_of_nftables(&text).is_empty());
        }
    }
}
