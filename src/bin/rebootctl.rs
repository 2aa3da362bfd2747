//! The `rebootctl` binary, lockkeeper's command-line tool. The commands are implemented in
//! `lockkeeper_rebootctl`.

use std::process::ExitCode;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_logging as logging;
use lockkeeper_rebootctl as cli;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = cli::parse_args();
    if args.command.is_long_running()
        && let Err(error) = logging::init_logging()
    {
        eprintln!("rebootctl: {}", format_error_chain(&error));
        return ExitCode::FAILURE;
    }
    match Box::pin(cli::run_cli(args)).await {
        Ok(code) => ExitCode::from(code),
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rebootctl: {}", cli::format_for_terminal(&error.to_string()));
            ExitCode::from(error.exit_code())
        }
    }
}
