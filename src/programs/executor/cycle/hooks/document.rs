//! The input for hooks: a JSON document on standard input, with its main fields repeated as
//! environment variables for shell scripts. docs/hooks.md describes both.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_api::executor::HookCycleInfo;
use lockkeeper_config as config;
use lockkeeper_core::{
    change::{Change, ChangeItem, ChangeKind},
    cycle::{hook::HookPoint, state::FailureCause},
    error::format_error_chain,
    health::is_system_unit,
    packages::plan::PlanId,
};
use lockkeeper_host::{boot, node};
use lockkeeper_packages::plans;
use lockkeeper_workloads::container_images::journal::{RecreateMethod, StartedUpdate};
use serde::Serialize;

use super::restart;
use crate::{
    changes::store::ChangeStore, container_images::journal::read_image_journal,
    context::ExecutorContext, error::WorkloadError,
};

/// The schema version of the JSON document that hooks receive.
const HOOK_INPUT_SCHEMA_VERSION: u32 = 1;

/// A version that is installed.
#[derive(Clone, Serialize)]
struct HookItem {
    name: String,
    arch: String,
    from: Option<String>,
    to: String,
}

impl HookItem {
    fn new(item: &ChangeItem, is_rollback: bool) -> Option<Self> {
        let [old, new] = item.shown_versions();
        let (from, to) = if is_rollback { (new, old) } else { (old, new) };
        Some(Self { name: item.name.clone(), arch: item.arch().to_owned(), from, to: to? })
    }
}

/// What the cycle installs, in the same form for all kinds.
#[derive(Serialize)]
struct HookChange<'a> {
    id: &'a PlanId,
    kind: ChangeKind,
    name: &'a str,
    items: Vec<HookItem>,
    converts: Option<&'a str>,
}

impl<'a> HookChange<'a> {
    fn new(change: &'a Change, is_rollback: bool) -> Self {
        let items =
            change.items.iter().filter_map(|item| HookItem::new(item, is_rollback)).collect();
        Self {
            id: &change.id,
            kind: change.kind,
            name: &change.name,
            items,
            converts: change.converts.as_deref(),
        }
    }
}

#[derive(Serialize)]
struct HookDocument<'a> {
    schema: u32,
    hook: HookPoint,
    node: String,
    name: String,
    groups: Vec<String>,
    boot_id: String,
    phase: &'a str,
    reason: &'a str,
    reboot_expected: bool,
    restart_expected: bool,
    restarts: Option<BTreeSet<String>>,
    plan: Option<&'a str>,
    rollback: bool,
    image: Option<&'a str>,
    packages: Option<Vec<HookItem>>,
    change: Option<HookChange<'a>>,
    cause: Option<FailureCause>,
    failing: Option<&'a str>,
    containers: Option<HookContainers<'a>>,
}

/// The containers that are about to get new images.
#[derive(Serialize)]
struct HookContainers<'a> {
    project: Option<&'a str>,
    directory: Option<&'a Path>,
    names: Vec<&'a str>,
    images: &'a [ChangeItem],
}

impl<'a> HookContainers<'a> {
    fn new(update: &'a StartedUpdate) -> Self {
        let project = match &update.method {
            RecreateMethod::Compose(project, _) => Some(project),
            RecreateMethod::Units(_) | RecreateMethod::Standalone(_) => None,
        };
        Self {
            project: project.map(|project| project.name.as_str()),
            directory: project.map(|project| project.source.directory.as_path()),
            names: update.containers.iter().map(|container| container.name.as_str()).collect(),
            images: &update.update.items,
        }
    }

    fn environment(&self) -> [String; 3] {
        [
            format!("LOCKKEEPER_PROJECT={}", self.project.unwrap_or_default()),
            format!("LOCKKEEPER_PROJECT_DIR={}", self.directory.unwrap_or(Path::new("")).display()),
            format!("LOCKKEEPER_CONTAINERS={}", self.names.join(" ")),
        ]
    }
}

/// The serialized JSON document and the environment variables that are passed to a hook.
pub(super) struct HookInput {
    pub json: String,
    pub environment: Vec<String>,
}

impl HookInput {
    /// Builds the input for the hooks of `point`. The node's identity and the plan's contents come
    /// from the executor's own sources, not from the agent.
    pub async fn build(
        context: &ExecutorContext,
        point: HookPoint,
        cycle: &HookCycleInfo,
        containers: Option<&StartedUpdate>,
    ) -> Result<Self, WorkloadError> {
        let contained = containers.map(|started| started.update.clone());
        let contained = contained
            .or_else(|| ChangeStore::load(context).ok()?.find(cycle.plan.as_ref()?).cloned());
        let plan_id = cycle.plan.as_ref().filter(|_| !cycle.only_containers);
        let plan = plan_id.map(|id| plans::load_stored_plan(&context.layout, id));
        let plan = plan.and_then(|loaded| {
            loaded
                .inspect_err(|error| {
                    tracing::warn!(
                        "cannot load the plan, so hooks receive no package list: {}",
                        format_error_chain(error)
                    );
                })
                .ok()
        });
        let image = plan.as_ref().and_then(|plan| plan.image.clone());
        let plan_needs_reboot = image.is_some()
            || plan.as_ref().is_some_and(|plan| !plan.packages_needing_reboot().is_empty());
        let reboot_expected =
            cycle.reboots || (plan_id.is_none() && !cycle.only_containers) || plan_needs_reboot;
        // The prediction scans all processes, so it is made only for the drain.
        let restarts = match (&plan, &contained) {
            _ if point != HookPoint::PreApply || reboot_expected || cycle.rollback => None,
            (Some(plan), _) => restart::predict_restarts(context, plan).await,
            (None, Some(change)) => {
                let workloads = change.items.iter().flat_map(|item| &item.restarts);
                Some(workloads.filter(|name| is_system_unit(name)).cloned().collect())
            }
            (None, None) => None,
        };
        let restart_expected = plan.is_none()
            || restarts.as_ref().is_none_or(|units| !units.is_empty())
            || !read_image_journal(context).is_ok_and(|journal| journal.pulled.is_empty());
        let restarts_text = restarts
            .as_ref()
            .map_or("*".to_owned(), |units| Vec::from_iter(units.clone()).join(" "));
        let change = plan.as_ref().map(Change::from).or(contained);
        let change = change.as_ref().map(|change| HookChange::new(change, cycle.rollback));
        let packages = change
            .as_ref()
            .filter(|_| plan.is_some())
            .map(|change| change.items.iter().filter(|_| image.is_none()).cloned().collect());
        let fields = HookDocument {
            schema: HOOK_INPUT_SCHEMA_VERSION,
            hook: point,
            node: node::read_own_node_id()?,
            name: node::host_name()?,
            groups: config::load_config(&context.config_root)
                .map_or_else(|_| Vec::new(), |l| l.settings.lock.groups),
            boot_id: boot::boot_id()?,
            phase: &cycle.phase,
            reason: &cycle.reason,
            reboot_expected,
            restart_expected,
            restarts,
            plan: plan_id.map(PlanId::as_str),
            rollback: cycle.rollback,
            image: image.as_ref().map(|image| image.version.as_str()),
            packages,
            change,
            cause: cycle.cause,
            failing: cycle.failing.as_deref(),
            containers: containers.map(HookContainers::new),
        };
        let mut environment = vec![
            format!("LOCKKEEPER_HOOK={}", point.name()),
            format!("LOCKKEEPER_NODE={}", fields.node),
            format!("LOCKKEEPER_NAME={}", fields.name),
            format!("LOCKKEEPER_PLAN={}", fields.plan.unwrap_or_default()),
            format!("LOCKKEEPER_RESTART_EXPECTED={restart_expected}"),
            format!("LOCKKEEPER_RESTARTS={restarts_text}"),
        ];
        environment.extend(fields.containers.iter().flat_map(HookContainers::environment));
        let text = serde_json::to_string_pretty(&fields).map_err(WorkloadError::HookInput)?;
        Ok(Self { json: text + "\n", environment })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_exactly_the_fields() {
        let fields = HookDocument {
            schema: HOOK_INPUT_SCHEMA_VERSION,
            hook: HookPoint::PreApply,
            node: String::new(),
            name: String::new(),
            groups: Vec::new(),
            boot_id: String::new(),
            phase: "",
            reason: "",
            reboot_expected: false,
            restart_expected: false,
            restarts: None,
            plan: None,
            rollback: false,
            image: None,
            packages: None,
            change: None,
            cause: Some(FailureCause::Health),
            failing: None,
            containers: None,
        };
        let written = serde_json::to_value(&fields).unwrap();
        assert_eq!((&written["hook"], &written["cause"]), (&"pre-apply".into(), &"health".into()));
        let written: BTreeSet<String> = written.as_object().unwrap().keys().cloned().collect();
        let manual = include_str!("../../../../../docs/hooks.md");
        let rows = manual.split_once("| field |").unwrap().1.split_once("\n\n").unwrap().0;
        let names = rows.lines().skip(2).filter_map(|row| row.split('|').nth(1));
        let listed: BTreeSet<String> = names
            .flat_map(|names| names.split('`').skip(1).step_by(2))
            .map(str::to_owned)
            .collect();
        assert_eq!(listed, written);
    }
}
