//! Our extension to the FleetLock protocol for the settings of groups and of the fleet.

use std::path::Path;

use hyper::StatusCode;
use lockkeeper_config::shared::check_shared_setting;
use lockkeeper_fleet::shared_settings::SharedSetting;
use lockkeeper_host::clock;
use lockkeeper_lock::fleetlock::wire::ERROR_KIND_SETTING;
use tracing::info;

use super::{
    handler::FleetLockRequestHandler,
    response::HubResponse,
    rights::{Caller, ClientRole, needs_administrator_message},
};

impl FleetLockRequestHandler {
    pub(super) async fn read_or_change_settings(
        &self,
        change: Option<SharedSetting>,
        caller: &Caller,
    ) -> Result<HubResponse, HubResponse> {
        let Some(change) = change else {
            return Ok(HubResponse::ok_with_json(&self.store.shared_settings(None).await?));
        };
        if caller.role != ClientRole::Administrator {
            return Err(HubResponse::forbidden(needs_administrator_message(
                "change the fleet's settings",
            )));
        }
        let by = self.author(caller, &*change.by).await?.history;
        let change = SharedSetting { by, at: clock::wall_clock_now(), ..change };
        let refusal = |why: String| {
            HubResponse::error_with_status(
                StatusCode::UNPROCESSABLE_ENTITY,
                ERROR_KIND_SETTING,
                why,
            )
        };
        check_shared_setting(&change, Path::new("/")).map_err(|why| refusal(why.to_string()))?;
        self.store
            .shared_settings(None)
            .await?
            .apply(&change)
            .map_err(|why| refusal(why.to_string()))?;
        let settings = self.store.shared_settings(Some(&change)).await;
        self.settings.note_change();
        let settings = settings?;
        info!(
            by = change.by,
            key = change.key,
            value = change.toml,
            "changed a setting of {}",
            change.scope()
        );
        Ok(HubResponse::ok_with_json(&settings))
    }
}
