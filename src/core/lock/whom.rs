//! Resolves a node that a user names by node id, id prefix, host name or machine id.

/// A node that a user's query can match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Known {
    /// Node id.
    pub id: String,
    /// Host name.
    pub name: String,
}

/// The error for a query that matches several nodes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{word} matches several nodes: {}; use the node id", list(nodes.iter()))]
pub struct Ambiguous {
    word: String,
    nodes: Vec<Known>,
}

/// Minimum length of a query that is matched as a node id prefix.
const SHORTEST: usize = 4;

/// Returns the id of the node that `query` names, `None` if no node matches, or an error if several
/// do. `id_from_machine_id` is the node id that results if `query` is read as a machine id.
pub fn id(
    word: &str,
    of_machine: Option<String>,
    known: &[Known],
) -> Result<Option<String>, Ambiguous> {
    let lower = word.to_ascii_lowercase();
    if let Some(node) = known.iter().find(|node| node.id == word || node.id == lower) {
        return Ok(Some(node.id.clone()));
    }
    let one = |called: Vec<&Known>| match called.as_slice() {
        [] => Ok(None),
        [node] => Ok(Some(node.id.clone())),
        _ => Err(Ambiguous { word: word.to_owned(), nodes: called.into_iter().cloned().collect() }),
    };
    let mut named: Vec<&Known> = known.iter().filter(|node| node.name == word).collect();
    named.sort();
    named.dedup();
    if let Some(id) = one(named)? {
        return Ok(Some(id));
    }
    if let Some(id) = of_machine.filter(|id| known.iter().any(|node| node.id == *id)) {
        return Ok(Some(id));
    }
    let begins = |node: &&Known| word.len() >= SHORTEST && node.id.starts_with(&lower);
    let mut begun: Vec<&Known> = known.iter().filter(begins).collect();
    begun.sort();
    begun.dedup();
    one(begun)
}

/// Formats nodes as a comma-separated list of `name (id)`.
pub fn list<'a>(nodes: impl Iterator<Item = &'a Known>) -> String {
    nodes.map(|node| format!("{} ({})", node.name, node.id)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_all_that_people_call_it() {
        let known = [("ce57809b54", "web-1"), ("ce5aaaaaaa", "web-2"), ("0011223344", "web-2")]
            .map(|(id, name)| Known { id: id.to_owned(), name: name.to_owned() });
        let means = |word: &str| id(word, None, &known);
        for word in ["ce57809b54", "CE57809B54", "ce57", "web-1"] {
            assert_eq!(means(word), Ok(Some("ce57809b54".to_owned())), "{word}");
        }
        assert_eq!(means("web-3"), Ok(None));
        assert_eq!(means("ce5"), Ok(None), "too short for an id");
        let both = "web-2 matches several nodes: web-2 (0011223344), web-2 (ce5aaaaaaa); use the node id";
        assert_eq!(means("web-2").unwrap_err().to_string(), both);
        let machine = id("some-machine-id", Some("0011223344".to_owned()), &known);
        assert_eq!(machine, Ok(Some("0011223344".to_owned())));
    }
}
