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

use lockkeeper_config::settings::{Packages, Settings, WithoutWayBack};
use lockkeeper_core::{
    channel::index::Index,
    images::Name,
    packages::{
        choice::Origins,
        plan::{PlanId, SystemImage},
    },
};
use lockkeeper_download::{
    pieces::fetch,
    remote::{Manners, Remote},
};
use lockkeeper_executor::{
    Rules,
    packages::{check::check, run::transact, stage::stage},
};
use lockkeeper_host::layout::Layout;
use lockkeeper_images::{slots::incoming::Incoming, storage::Place};
use lockkeeper_packages::apt::plans::{self, Outcome, Way};
use lockkeeper_pieces::{pack, wire};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let layout = Layout::system(Path::new("/var/lib/lockkeeper-executor"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.to_string()),
    };
    match runtime.block_on(step(&layout, &args)) {
        Ok(text) => {
            // `fetch` streams its data to stdout, and returns an empty text so that nothing is
            // appended.
            if !text.is_empty() {
                println!("{text}");
            }
            ExitCode::SUCCESS
        }
        Err(why) => failed(&why),
    }
}

fn failed(why: &str) -> ExitCode {
    eprintln!("failed: {why}");
    ExitCode::FAILURE
}

async fn step(layout: &Layout, args: &[&str]) -> Result<String, String> {
    let plan = |id: &str| PlanId::parse(id).map_err(|error| error.to_string());
    match args {
        ["check"] => {
            let Settings { packages, containers, download, .. } = Settings::default();
            let packages = Packages { origins: Origins::All, ..packages };
            let (follow, choice) = (None, String::new());
            let rules = Rules { packages, follow, choice, containers, channel: None, download };
            let report =
                check(layout, &rules, None, None).await.map_err(|error| error.to_string())?;
            Ok(report.plan.map_or("nothing".to_owned(), |plan| plan.id.to_string()))
        }
        ["stage", id] => {
            let done = stage(layout, &plan(id)?, WithoutWayBack::Allow).await;
            done.map(|()| "staged".to_owned()).map_err(|error| error.to_string())
        }
        [verb @ ("apply" | "roll-back"), id] => {
            let id = plan(id)?;
            let way = if *verb == "apply" { Way::There } else { Way::Back };
            let counted = plans::count_attempts(layout, &id, way, 1);
            counted.map_err(|error| error.to_string())?;
            match transact(layout, &id, way, Duration::ZERO).await {
                Ok(Outcome::Complete) => Ok("complete".to_owned()),
                other => Err(format!("{other:?}")),
            }
        }
        ["pack", image, folder] => Packed::make(image.as_ref(), folder.as_ref()),
        ["lacks", folder, root] => Packed::read(folder.as_ref())?.lacks(root.as_ref()),
        ["fetch", folder, url, runs] => Packed::read(folder.as_ref())?.fetch(url, runs).await,
        ["take", folder, root] => Packed::read(folder.as_ref())?.take(root.as_ref()),
        _ => Ok("steps VERB …: see benches/packages and benches/images".to_owned()),
    }
}

/// An image in a channel's format, stored in a directory as the files `data`, `index` and `sha256`.
struct Packed {
    index: Index,
    image: SystemImage,
}

impl Packed {
    fn make(image: &Path, folder: &Path) -> Result<String, String> {
        let made = || {
            let mut data = File::create(folder.join("data"))?;
            let packed = pack(&mut BufReader::new(File::open(image)?), &mut data)?;
            fs::write(folder.join("index"), packed.index.write())?;
            fs::write(folder.join("sha256"), &packed.sha256)?;
            Ok(format!("{} bytes", packed.index.packed_size()))
        };
        made().map_err(|error: io::Error| error.to_string())
    }

    fn read(folder: &Path) -> Result<Self, String> {
        let text = |name: &str| fs::read(folder.join(name)).map_err(|error| error.to_string());
        let index = Index::parse(&text("index")?).map_err(|error| error.to_string())?;
        let sha256 = String::from_utf8(text("sha256")?).map_err(|error| error.to_string())?;
        let image = SystemImage { version: "1".to_owned(), sha256, size: index.size() };
        Ok(Self { index, image })
    }

    /// The executor's first step: lists the chunks that a slot of the system at `root` is missing.
    fn lacks(&self, root: &Path) -> Result<String, String> {
        let place = Place::below(root);
        let incoming = Incoming::new(&place, Name::A, &self.image, &self.index);
        let lacks = incoming.and_then(|incoming| incoming.lacks(&incoming.begin()?));
        let lacks = lacks.map_err(|error| error.to_string())?;
        serde_json::to_string(&lacks).map_err(|error| error.to_string())
    }

    /// The agent's step: downloads the missing chunks to stdout.
    async fn fetch(&self, url: &str, runs: &str) -> Result<String, String> {
        let runs: Vec<(u32, u32)> =
            serde_json::from_str(runs).map_err(|error| error.to_string())?;
        let url = url.parse().map_err(|_| format!("{url} is not a valid URL"))?;
        let remote =
            Remote::new(&[url], None, Manners::default()).map_err(|error| error.to_string())?;
        let out = io::stdout().as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let mut sink = wire::sender(out).map_err(|error| error.to_string())?;
        let came = fetch(&remote, "data", &self.index, &runs, &mut sink).await;
        came.map(|bytes| eprintln!("{bytes}")).map_err(|error| error.to_string())?;
        Ok(String::new())
    }

    /// The executor's second step: writes the chunks from stdin into the slot.
    fn take(&self, root: &Path) -> Result<String, String> {
        let place = Place::below(root);
        let taken = Incoming::new(&place, Name::A, &self.image, &self.index)
            .and_then(|incoming| incoming.fill(&incoming.open()?, io::stdin().lock()));
        taken.map(|_| "taken".to_owned()).map_err(|error| error.to_string())
    }
}
