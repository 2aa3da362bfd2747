//! The options that choose between the two layouts, and whether there is colour.

use std::{io::IsTerminal, sync::OnceLock};

use anstream::ColorChoice;

static ACTIVE: OnceLock<LayoutArgs> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, clap::Args)]
#[command(next_help_heading = "Output")]
pub struct LayoutArgs {
    /// Use colour: "auto" does on a terminal unless `NO_COLOR` is set; "always" also keeps the terminal's
    /// layout in a pipe.
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    color: clap::ColorChoice,
    /// Print all details, in the plain layout that a pipe gets.
    #[arg(long, global = true)]
    details: bool,
}

impl LayoutArgs {
    /// Applies the options to all that the program prints from now on.
    pub(crate) fn activate(self) {
        let _ = ACTIVE.set(self);
        match self.color {
            clap::ColorChoice::Auto => ColorChoice::Auto,
            clap::ColorChoice::Always => ColorChoice::Always,
            clap::ColorChoice::Never => ColorChoice::Never,
        }
        .write_global();
    }
}

pub(super) fn is_read_by_person(stream: &impl IsTerminal) -> bool {
    let LayoutArgs { color, details } = ACTIVE.get().copied().unwrap_or_default();
    !details && (stream.is_terminal() || color == clap::ColorChoice::Always)
}
