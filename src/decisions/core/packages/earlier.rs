//! Chooses the earlier updates that are rolled back when the reboot that they have waited for fails.

use super::plan::Plan;

/// Returns the plans that are `blamed`, and the later ones that have changed a package of theirs
/// again. Both lists have the newest first. Returns none if one of them has converted data.
#[must_use]
pub fn plans_to_roll_back<'a>(
    plans: &[&'a Plan],
    is_blamed: impl Fn(&Plan) -> bool,
) -> Vec<&'a Plan> {
    let names = |plan: &'a Plan| {
        plan.packages
            .iter()
            .map(|package| &package.name)
            .chain(plan.removes.iter().map(|package| &package.name))
    };
    let mut chosen: Vec<&Plan> = Vec::new();
    for &plan in plans.iter().rev() {
        let overlaps = |older: &&'a Plan| {
            names(older).any(|name| names(plan).any(|newer_name| newer_name == name))
        };
        if is_blamed(plan) || chosen.iter().any(overlaps) {
            chosen.insert(0, plan);
        }
    }
    if chosen.iter().all(|plan| plan.converts.is_empty()) { chosen } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::plan::{DataStep, testing::sample_update_plan};

    #[test]
    fn blamed_plans_go_with_the_later_ones_that_overlap() {
        let names = [
            &["redis"][..],
            &["sudo", "tar"],
            &["libc6", "sudo"],
            &["nginx"],
            &["libc6"],
            &["tar"],
        ];
        let mut plans = names.map(sample_update_plan);
        let choose = |plans: &[Plan], blamed: usize| {
            let chosen = plans_to_roll_back(&plans.iter().collect::<Vec<_>>(), |plan| {
                *plan == plans[blamed]
            });
            chosen
                .iter()
                .filter_map(|plan| plans.iter().position(|candidate| candidate == *plan))
                .collect::<Vec<_>>()
        };
        assert_eq!(choose(&plans, 4), [1, 2, 4]);
        assert_eq!(choose(&plans, 3), [3]);
        let [product, package, from, to, why] = ["tar", "tar", "1", "2", ""].map(str::to_owned);
        plans[1].converts.push(DataStep { product, package, from, to, why, approval: None });
        assert!(choose(&plans, 4).is_empty());
    }
}
