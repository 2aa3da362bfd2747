//! The health check that uses systemd's own assessment of a boot: whether `boot-complete.target` is
//! reached.
//!
//! No unit has to pull the target in, so the check starts it if that has not been tried yet.
//! Required units that have failed are not retried: the admin must fix them, and other tools may
//! react to each failure.

use std::time::Duration;

use lockkeeper_core::{
    error::chain,
    workloads::{
        check::{Answer, Finding},
        record::Unit,
    },
};
use lockkeeper_systemd::{SystemdError, jobs::Started};

use crate::context::Context;

const TARGET: &str = "boot-complete.target";
/// lockkeeper's own unit, which makes `boot-complete.target` wait for lockkeeper's health check.
const OWN: &str = "lockkeeper-boot-complete.service";
/// How long to wait for the units that the target requires. A later check picks up slower results.
const STARTING: Duration = Duration::from_secs(60);

/// Checks whether `boot-complete.target` is reached, and returns the result as a required health
/// check.
pub(crate) async fn look(context: &Context) -> Finding {
    let answer = match answer(context).await {
        Ok(answer) => answer,
        Err(error) => Answer::Unable(format!("cannot query {TARGET}: {}", chain(&error))),
    };
    Finding { name: TARGET.to_owned(), required: true, answer }
}

async fn answer(context: &Context) -> Result<Answer, SystemdError> {
    let systemd = &context.systemd;
    let target = systemd.unit(TARGET).await?;
    let required = systemd.required(TARGET).await?;
    if required.iter().any(|name| name == OWN) {
        return Ok(Answer::Unable(format!(
            "{TARGET} waits for lockkeeper ({OWN} is enabled), and lockkeeper waits for the target \
                (verify.boot_complete): disable one of the two"
        )));
    }
    let failed =
        systemd.units(&required).await?.into_values().filter(|unit| unit.active == "failed");
    let failed: Vec<String> =
        failed.map(|Unit { name, result, .. }| format!("{name} is failed ({result})")).collect();
    Ok(match stand(&target, &failed) {
        Stand::Reached => Answer::Good,
        Stand::Not(why) => not_reached(&why),
        Stand::Untried => begin(context).await?,
    })
}

fn not_reached(why: &str) -> Answer {
    Answer::Bad(format!("{TARGET} is not reached: {why}"))
}

/// Whether `boot-complete.target` is reached, not reached, or has not been started yet.
#[derive(Debug, PartialEq, Eq)]
enum Stand {
    Reached,
    Not(String),
    /// The target has not been started, and none of the units that it requires has failed.
    Untried,
}

fn stand(target: &Unit, failed: &[String]) -> Stand {
    match target.active.as_str() {
        "active" => Stand::Reached,
        _ if target.load != "loaded" => Stand::Not(format!("it is {}", target.load)),
        _ if !failed.is_empty() => Stand::Not(failed.join(", ")),
        "inactive" if !target.busy => Stand::Untried,
        _ => Stand::Not("the units it requires are still starting".to_owned()),
    }
}

async fn begin(context: &Context) -> Result<Answer, SystemdError> {
    let names = [TARGET.to_owned()];
    let end = context.systemd.start(&names, STARTING).await?.remove(TARGET);
    Ok(match end {
        Some(Started::Done) => Answer::Good,
        Some(end) => not_reached(&end.to_string()),
        None => not_reached(&Started::Late.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_only_begun_where_nothing_speaks_against_it() {
        let target = |active: &str, busy| Unit {
            name: TARGET.to_owned(),
            load: "loaded".to_owned(),
            active: active.to_owned(),
            busy,
            ..Unit::default()
        };
        let failed = ["a.service is failed (exit-code)".to_owned()];
        assert_eq!(stand(&target("active", false), &failed), Stand::Reached);
        assert_eq!(stand(&target("inactive", false), &[]), Stand::Untried);
        assert_eq!(
            stand(&target("inactive", false), &failed),
            Stand::Not("a.service is failed (exit-code)".to_owned())
        );
        let still = Stand::Not("the units it requires are still starting".to_owned());
        assert_eq!(stand(&target("inactive", true), &[]), still);
        let masked = Unit { load: "masked".to_owned(), ..target("inactive", false) };
        assert_eq!(stand(&masked, &[]), Stand::Not("it is masked".to_owned()));
    }
}
