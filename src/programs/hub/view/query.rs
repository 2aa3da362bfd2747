//! The URL query of the web page: filter, sort order and page number. Links are relative, so the
//! page works behind a proxy at any path.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_config::duration::parse_duration;
use lockkeeper_fleet::{
    patch_state::PatchState,
    search::{BadCveId, FleetSearch},
    select::{MachineSelection, MachineSortOrder, UnknownSortOrder},
};
use lockkeeper_host::clock;
use url::form_urlencoded::{Serializer, parse};

const PAGE_URL_QUERY_KEYS: [&str; 14] = [
    "q", "verdict", "group", "kernel", "release", "package", "cve", "search", "state", "since",
    "sort", "page", "id", "more",
];
/// The limit of a list that the reader has asked to see in full.
const LONGEST_LIST: usize = 10_000;

/// An invalid value in the web page's URL query.
#[derive(Debug, thiserror::Error)]
pub(super) enum PageQueryError {
    #[error(transparent)]
    Sort(#[from] UnknownSortOrder),
    #[error("page must be a number, starting at 1")]
    Page,
    #[error(transparent)]
    Cve(#[from] BadCveId),
    #[error("search for a package or for a CVE, not for both")]
    TwoSearches,
    #[error("state must be one of: {}", PatchState::ALL.map(PatchState::code).join(", "))]
    State,
    #[error("since must be a duration, such as 30d")]
    Since,
}

/// The parsed URL query of a request for the web page.
#[derive(Debug)]
pub(super) struct PageQuery {
    pub selection: MachineSelection,
    pub search: Option<FleetSearch>,
    /// How far back the patch report looks.
    pub period: Duration,
    /// The page number, starting at 1.
    pub page: usize,
    pairs: BTreeMap<String, String>,
}

impl PageQuery {
    pub(super) fn parse(query: &str) -> Result<Self, PageQueryError> {
        let pairs = parse(query.as_bytes()).into_owned();
        let pairs: BTreeMap<_, _> = pairs
            .filter(|(key, value)| PAGE_URL_QUERY_KEYS.contains(&key.as_str()) && !value.is_empty())
            .collect();
        let [name, verdict, group, kernel, release] =
            ["q", "verdict", "group", "kernel", "release"]
                .map(|key| pairs.get(key).cloned().unwrap_or_default());
        let search = match (pairs.get("package"), pairs.get("cve")) {
            (Some(_), Some(_)) => return Err(PageQueryError::TwoSearches),
            (Some(name), None) => Some(FleetSearch::Package(name.trim().to_owned())),
            (None, cve) => cve.map(|id| FleetSearch::for_cve(id)).transpose()?,
        };
        let typed = pairs.get("search").filter(|text| !text.trim().is_empty());
        let search = search.or(typed.map(|text| FleetSearch::for_typed(text)));
        let find_state =
            |code: &String| PatchState::ALL.into_iter().find(|state| state.code() == code);
        let state = pairs
            .get("state")
            .map(|code| find_state(code).ok_or(PageQueryError::State))
            .transpose()?
            .map(|state| (state, clock::wall_clock_now()));
        let period = parse_duration(pairs.get("since").map_or("30d", String::as_str))
            .map_err(|_| PageQueryError::Since)?;
        let sort = pairs.get("sort").map_or(Ok(MachineSortOrder::Name), |word| word.parse())?;
        let page = pairs
            .get("page")
            .map_or(Some(1), |number| number.parse().ok())
            .filter(|page| *page > 0);
        let page = page.ok_or(PageQueryError::Page)?;
        Ok(Self {
            selection: MachineSelection { verdict, group, name, kernel, release, state, sort },
            search,
            period,
            page,
            pairs,
        })
    }

    pub(super) fn get(&self, key: &str) -> &str {
        self.pairs.get(key).map_or("", String::as_str)
    }

    pub(super) fn has_value(&self, key: &str, value: &str) -> bool {
        self.get(key) == value
    }

    pub(super) fn sorts_by(&self, word: &str) -> bool {
        word.parse() == Ok(self.selection.sort)
    }

    /// Returns a link to `path` with the same filter.
    pub(super) fn link_to(&self, path: &str) -> String {
        format!("{path}?{}", Serializer::new(String::new()).extend_pairs(&self.pairs).finish())
    }

    /// Returns a link to the first page of the machine list, with one query parameter changed.
    pub(super) fn link_with(&self, key: &str, value: &str) -> String {
        format!("./?{}#machines", self.query_with(key, value, &["page", "id"]))
    }

    /// Returns how many entries the list with this element id shows.
    pub(super) fn limit(&self, list: &str, usual: usize) -> usize {
        if self.has_value("more", list) { LONGEST_LIST } else { usual }
    }

    /// Returns a link to the same page, on which that list is complete.
    pub(super) fn link_to_more(&self, list: &str) -> String {
        format!("?{}#{list}", self.query_with("more", list, &[]))
    }

    fn query_with(&self, key: &str, value: &str, dropped: &[&str]) -> String {
        let others = self
            .pairs
            .iter()
            .filter(|(other, _)| *other != key && !dropped.contains(&other.as_str()));
        Serializer::new(String::new()).extend_pairs(others).append_pair(key, value).finish()
    }
}

/// Returns a relative link to `path` with one query parameter.
pub(super) fn link(path: &str, key: &str, value: impl AsRef<str>) -> String {
    format!("{path}?{}", Serializer::new(String::new()).append_pair(key, value.as_ref()).finish())
}

/// Returns a link to the confirmation of an action.
pub(super) fn action_link(action: &str, pairs: &[(&str, &str)]) -> String {
    let mut query = Serializer::new(String::new());
    format!("action?{}", query.append_pair("do", action).extend_pairs(pairs).finish())
}
