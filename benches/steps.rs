//! Runs a single step of the agent or the executor in its own process, on the local machine.
//! `benches/packages`, `benches/rollback` and `benches/images` measure this program.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line program"
)]

use std::{
    fs::{self, File},
    io::{self, BufReader},
    os::fd::AsFd,
    path::Path,
    process::ExitCode,
    time::Duration,
};

use lockkeeper_chunks::{pack_image_into_chunks, wire};
use lockkeeper_config::settings::{NoRollbackPolicy, PackageSettings, Settings};
use lockkeeper_core::packages::{
    origin::AllowedOrigins,
    plan::{PlanId, SystemImage},
};
use lockkeeper_download::{
    chunks::download_image_chunks,
    remote::{DownloadOptions, MirrorTransport},
};
use lockkeeper_executor::{
    UpdateSettings,
    cycle::confirm::confirm_plan_and_keep_rollback,
    packages::{
        check::check_for_package_updates, stage::stage_plan_packages,
        transaction::run_and_record_package_transaction,
    },
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_image_slots::ImageSlotName;
use lockkeeper_images::{slots::incoming::IncomingImage, storage::SlotStorage};
use lockkeeper_packages::plans::{self, TransactionDirection, TransactionOutcome};
use lockkeeper_releases::index::ChunkIndex;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let layout = SystemPathLayout::for_running_system(Path::new("/var/lib/lockkeeper-executor"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(&error.to_string()),
    };
    match runtime.block_on(run_step(&layout, &args)) {
        Ok(text) => {
            // `fetch` streams its data to stdout, and returns an empty text so that nothing is
            // appended.
            if !text.is_empty() {
                println!("{text}");
            }
            ExitCode::SUCCESS
        }
        Err(why) => report_failure(&why),
    }
}

fn report_failure(why: &str) -> ExitCode {
    eprintln!("failed: {why}");
    ExitCode::FAILURE
}

async fn run_step(layout: &SystemPathLayout, args: &[&str]) -> Result<String, String> {
    let plan = |id: &str| PlanId::parse(id).map_err(|error| error.to_string());
    match args {
        ["check"] => {
            let Settings { packages, containers, download, .. } = Settings::default();
            let packages = PackageSettings { origins: AllowedOrigins::All, ..packages };
            let (follow, choice) = (None, String::new());
            let rules = UpdateSettings {
                security_limit: std::time::Duration::ZERO,
                defers_reboots: false,
                packages,
                only: Vec::new(),
                canary_group: follow,
                selection_fingerprint: choice,
                containers,
                channel: None,
                download,
            };
            let report = check_for_package_updates(layout, &rules, None, None)
                .await
                .map_err(|error| error.to_string())?;
            Ok(report.plan.map_or("nothing".to_owned(), |plan| plan.id.to_string()))
        }
        ["stage", id] => {
            let done = stage_plan_packages(layout, &plan(id)?, NoRollbackPolicy::Allow).await;
            done.map(|()| "staged".to_owned()).map_err(|error| error.to_string())
        }
        [verb @ ("apply" | "roll-back"), id] => {
            let id = plan(id)?;
            let direction = if *verb == "apply" {
                TransactionDirection::Apply
            } else {
                TransactionDirection::Rollback
            };
            let counted = plans::store_transaction_attempts(layout, &id, direction, 1);
            counted.map_err(|error| error.to_string())?;
            match run_and_record_package_transaction(layout, &id, direction, Duration::ZERO).await {
                Ok(TransactionOutcome::Complete) => Ok("complete".to_owned()),
                other => Err(format!("{other:?}")),
            }
        }
        ["confirm", id] => {
            let keep = Settings::default().packages.keep_rollback;
            let done = confirm_plan_and_keep_rollback(layout, &plan(id)?, keep);
            done.map(|()| "confirmed".to_owned()).map_err(|error| error.to_string())
        }
        ["pack", image, dir] => PackedImageDir::create(image.as_ref(), dir.as_ref()),
        ["lacks", dir, root] => {
            PackedImageDir::read(dir.as_ref())?.list_missing_chunks(root.as_ref())
        }
        ["fetch", dir, url, ranges] => PackedImageDir::read(dir.as_ref())?.fetch(url, ranges).await,
        ["take", dir, root] => PackedImageDir::read(dir.as_ref())?.receive(root.as_ref()),
        _ => Ok("steps VERB …: see benches/packages and benches/images".to_owned()),
    }
}

/// An image in a channel's format, stored in a directory as the files `data`, `index` and `sha256`.
struct PackedImageDir {
    index: ChunkIndex,
    image: SystemImage,
}

impl PackedImageDir {
    fn create(image: &Path, dir: &Path) -> Result<String, String> {
        let write_files = || {
            let mut data = File::create(dir.join("data"))?;
            let packed =
                pack_image_into_chunks(&mut BufReader::new(File::open(image)?), &mut data)?;
            fs::write(dir.join("index"), packed.index.to_bytes())?;
            fs::write(dir.join("sha256"), &packed.sha256)?;
            Ok(format!("{} bytes", packed.index.data_file_size()))
        };
        write_files().map_err(|error: io::Error| error.to_string())
    }

    fn read(dir: &Path) -> Result<Self, String> {
        let text = |name: &str| fs::read(dir.join(name)).map_err(|error| error.to_string());
        let index = ChunkIndex::parse(&text("index")?).map_err(|error| error.to_string())?;
        let sha256 = String::from_utf8(text("sha256")?).map_err(|error| error.to_string())?;
        let image = SystemImage { version: "1".to_owned(), sha256, size: index.image_size() };
        Ok(Self { index, image })
    }

    /// The executor's first step: lists the chunks that a slot of the system at `root` is missing.
    fn list_missing_chunks(&self, root: &Path) -> Result<String, String> {
        let storage = SlotStorage::at_root(root);
        let incoming = IncomingImage::new(&storage, ImageSlotName::A, &self.image, &self.index);
        let missing = incoming
            .and_then(|incoming| incoming.missing_chunks(&incoming.begin_or_resume_download()?));
        let missing = missing.map_err(|error| error.to_string())?;
        serde_json::to_string(&missing).map_err(|error| error.to_string())
    }

    /// The agent's step: downloads the missing chunks to stdout.
    async fn fetch(&self, url: &str, ranges: &str) -> Result<String, String> {
        let ranges: Vec<(u32, u32)> =
            serde_json::from_str(ranges).map_err(|error| error.to_string())?;
        let url = url.parse().map_err(|_| format!("{url} is not a valid URL"))?;
        let remote = MirrorTransport::new(&[url], None, DownloadOptions::default())
            .map_err(|error| error.to_string())?;
        let out = io::stdout().as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let mut sink = wire::chunk_pipe_sender(out).map_err(|error| error.to_string())?;
        let downloaded =
            download_image_chunks(&remote, "data", &self.index, &ranges, &mut sink).await;
        downloaded.map(|bytes| eprintln!("{bytes}")).map_err(|error| error.to_string())?;
        Ok(String::new())
    }

    /// The executor's second step: writes the chunks from stdin into the slot.
    fn receive(&self, root: &Path) -> Result<String, String> {
        let storage = SlotStorage::at_root(root);
        let taken = IncomingImage::new(&storage, ImageSlotName::A, &self.image, &self.index)
            .and_then(|incoming| {
                incoming.receive_and_verify_chunks(
                    &incoming.open_started_download()?,
                    io::stdin().lock(),
                )
            });
        taken.map(|_| "taken".to_owned()).map_err(|error| error.to_string())
    }
}
