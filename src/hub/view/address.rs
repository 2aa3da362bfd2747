//! Filter, order and page number, as they stand in the address. Links are relative, so any proxy path works.

use std::collections::BTreeMap;

use lockkeeper_core::fleet::select::{Selection, Sort, UnknownSort};
use url::form_urlencoded::{Serializer, parse};

const KEYS: [&str; 6] = ["q", "verdict", "group", "sort", "page", "id"];

/// A mistake in a query.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error(transparent)]
    Sort(#[from] UnknownSort),
    #[error("page must be a number from 1")]
    Page,
}

/// The query of a request.
#[derive(Debug)]
pub(super) struct Address {
    pub selection: Selection,
    /// From 1.
    pub page: usize,
    pairs: BTreeMap<String, String>,
}

impl Address {
    pub(super) fn parse(query: &str) -> Result<Self, AddressError> {
        let pairs = parse(query.as_bytes()).into_owned();
        let pairs: BTreeMap<_, _> = pairs
            .filter(|(key, value)| KEYS.contains(&key.as_str()) && !value.is_empty())
            .collect();
        let [name, verdict, group] =
            ["q", "verdict", "group"].map(|key| pairs.get(key).cloned().unwrap_or_default());
        let sort = pairs.get("sort").map_or(Ok(Sort::Name), |word| word.parse())?;
        let page = pairs
            .get("page")
            .map_or(Some(1), |number| number.parse().ok())
            .filter(|page| *page > 0);
        let page = page.ok_or(AddressError::Page)?;
        Ok(Self { selection: Selection { verdict, group, name, sort }, page, pairs })
    }

    pub(super) fn get(&self, key: &str) -> &str {
        self.pairs.get(key).map_or("", String::as_str)
    }

    pub(super) fn is(&self, key: &str, value: &str) -> bool {
        self.get(key) == value
    }

    pub(super) fn sorts_by(&self, word: &str) -> bool {
        word.parse() == Ok(self.selection.sort)
    }

    /// A link to the list of machines with one key changed, from its first page.
    pub(super) fn with(&self, key: &str, value: &str) -> String {
        let others =
            self.pairs.iter().filter(|(other, _)| ![key, "page", "id"].contains(&other.as_str()));
        format!(
            "./?{}#machines",
            Serializer::new(String::new()).extend_pairs(others).append_pair(key, value).finish()
        )
    }
}

/// A link to a machine's page.
pub(super) fn of_machine(node: &str) -> String {
    format!("machine?{}", Serializer::new(String::new()).append_pair("id", node).finish())
}
