//! Resolves a node that a user names by node id, id prefix, host name or machine id.

/// A node that a user's query can match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeLookupCandidate {
    /// Node id.
    pub id: String,
    /// Host name.
    pub name: String,
}

/// The error for a query that matches several nodes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{word} matches several machines: {}; use the node id", format_node_list(nodes.iter()))]
pub struct AmbiguousNode {
    word: String,
    nodes: Vec<NodeLookupCandidate>,
}

/// Minimum length of a query that is matched as a node id prefix.
const MIN_NODE_ID_PREFIX_LEN: usize = 4;

/// Returns the id of the node that `query` names, `None` if no node matches, or an error if several
/// do. `id_from_machine_id` is the node id that results if `query` is read as a machine id.
pub fn resolve_node_id(
    query: &str,
    id_from_machine_id: Option<String>,
    known: &[NodeLookupCandidate],
) -> Result<Option<String>, AmbiguousNode> {
    let lower = query.to_ascii_lowercase();
    if let Some(node) = known.iter().find(|node| node.id == query || node.id == lower) {
        return Ok(Some(node.id.clone()));
    }
    let single_match = |is_match: &dyn Fn(&NodeLookupCandidate) -> bool| {
        let mut nodes: Vec<_> = known.iter().filter(|node| is_match(node)).cloned().collect();
        nodes.sort();
        nodes.dedup();
        if nodes.len() > 1 {
            return Err(AmbiguousNode { word: query.to_owned(), nodes });
        }
        Ok(nodes.pop().map(|node| node.id))
    };
    if let Some(id) = single_match(&|node| node.name == query)? {
        return Ok(Some(id));
    }
    if let Some(id) = id_from_machine_id.filter(|id| known.iter().any(|node| node.id == *id)) {
        return Ok(Some(id));
    }
    single_match(&|node| query.len() >= MIN_NODE_ID_PREFIX_LEN && node.id.starts_with(&lower))
}

/// Formats nodes as a comma-separated list of `name (id)`.
pub fn format_node_list<'a>(nodes: impl Iterator<Item = &'a NodeLookupCandidate>) -> String {
    nodes.map(|node| format!("{} ({})", node.name, node.id)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_found_by_id_prefix_name_or_machine_id() {
        let known = [("ce57809b54", "web-1"), ("ce5aaaaaaa", "web-2"), ("0011223344", "web-2")]
            .map(|(id, name)| NodeLookupCandidate { id: id.to_owned(), name: name.to_owned() });
        let resolve = |word: &str| resolve_node_id(word, None, &known);
        for word in ["ce57809b54", "CE57809B54", "ce57", "web-1"] {
            assert_eq!(resolve(word), Ok(Some("ce57809b54".to_owned())), "{word}");
        }
        assert_eq!(resolve("web-3"), Ok(None));
        assert_eq!(resolve("ce5"), Ok(None), "too short for an id");
        let both = "web-2 matches several machines: web-2 (0011223344), web-2 (ce5aaaaaaa); use the node id";
        assert_eq!(resolve("web-2").unwrap_err().to_string(), both);
        let machine = resolve_node_id("some-machine-id", Some("0011223344".to_owned()), &known);
        assert_eq!(machine, Ok(Some("0011223344".to_owned())));
    }
}
