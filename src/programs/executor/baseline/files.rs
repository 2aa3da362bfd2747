//! Finds the programs and plugins that an update replaces together with a running service.

use lockkeeper_inspect::loader::test_elf_files;
use lockkeeper_packages::plans;
use lockkeeper_workloads::{
    baseline::{BaselineFact, select::lasting_services},
    record::WorkloadRecord,
};

use crate::{
    context::ExecutorContext, error::WorkloadError, package_manager::detect_package_manager,
    workloads::attribution::find_files_and_owners,
};

/// A plugin that cannot be loaded now is left out. Its libraries are optional, or only its program finds them.
pub(super) async fn find_facts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
) -> Result<Vec<BaselineFact>, WorkloadError> {
    let mut facts = Vec::new();
    for plan in plans::load_staged_plans(&context.layout) {
        let services: Vec<_> = lasting_services(record).map(|unit| unit.name.clone()).collect();
        let used = find_files_and_owners(context, &services, &[]).await?;
        for (owner, packages) in used.updated_packages_by_unit(&plan) {
            let files = detect_package_manager(&context.layout)?.installed_files(&packages).await?;
            let tested = test_elf_files(files.unwrap_or_default()).await.into_iter();
            let paths: Vec<_> =
                tested.filter_map(|(path, result)| result.ok().and(Some(path))).collect();
            facts.extend((!paths.is_empty()).then_some(BaselineFact::Files { owner, paths }));
        }
    }
    Ok(facts)
}
