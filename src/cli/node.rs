//! `tercet node`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::Node;
use crate::cli::args::{NodeOptions, RunOptions};
use crate::cli::exit::{Failure, Outcome};
use crate::cli::interrupt::{exit_at_second, node_signals};
use crate::cli::log_lines;
use crate::cli::notify::ServiceManager;
use crate::cli::output::print_stderr;
use crate::config::{Settings, Sources};
use crate::log::Disk;

/// How often the main thread checks for signals and for a failed node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same until the node is ready.
const START_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// File, environment and flags.
pub fn sources(options: &NodeOptions) -> Result<Sources, Failure> {
    sources_of(&options.config, options.node_id, options.data_dir.as_deref())
}

fn sources_of(config: &Path, node_id: Option<u16>, data_dir: Option<&Path>) -> Result<Sources, Failure> {
    Ok(Sources::from_environment(Some(config.to_owned()))?
        .with_flag("--node-id", "node_id", node_id)
        .with_flag("--data-dir", "data_dir", data_dir.map(|dir| dir.display().to_string())))
}

pub fn load(config: &Path, node_id: Option<u16>, data_dir: Option<&Path>) -> Result<Settings, Failure> {
    Ok(Settings::load(&sources_of(config, node_id, data_dir)?)?)
}

pub fn settings(options: &NodeOptions) -> Result<Settings, Failure> {
    load(&options.config, options.node_id, options.data_dir.as_deref())
}

/// A mistake in the name of the data directory. Shells replace `~`, but settings files and variables don't. Files from Windows have a carriage return before each line end.
pub fn find_mistake(dir: &Path) -> Option<String> {
    let text = dir.to_string_lossy();
    if text.chars().any(char::is_control) {
        return Some(format!("the directory '{}' has a control character in its name", text.escape_debug()));
    }
    (text == "~" || text.starts_with("~/"))
        .then(|| format!("the directory '{text}' is not in your home directory; write its full path"))
}

pub fn run<D: Disk + Clone + 'static>(disk: &D, extend: super::ExtendNode, options: &RunOptions) -> Outcome {
    if options.die_with_parent {
        let signal = Some(rustix::process::Signal::KILL);
        rustix::process::set_parent_process_death_signal(signal).map_err(std::io::Error::from)?;
    }
    let settings = settings(&options.node)?;
    log_lines::set_format(settings.log_format, settings.node_id);
    if let Some(mistake) = find_mistake(&settings.data_dir) {
        tracing::warn!("{mistake}");
    }
    let mut signals = node_signals()?;
    let mut service_manager = ServiceManager::from_environment();
    let node = extend(Node::builder(settings)).accept_loss(options.accept_loss).start_on(disk.clone())?;
    let monitor = node.monitor().clone();
    log_lines::set_leadership(move || monitor.leadership());
    let (mut was_ready, mut has_started) = (false, false);
    while signals.pending().next().is_none() && !node.has_stopped() {
        let is_ready = node.is_ready();
        if is_ready && !was_ready {
            print_stderr("node is ready");
        }
        // A repair waits for other nodes, and the service manager must not.
        if !has_started && (is_ready || node.monitor().is_repairing()) {
            has_started = true;
            service_manager.ready();
        }
        if node.monitor().is_alive() {
            service_manager.ping();
        }
        was_ready = is_ready;
        std::thread::sleep(if is_ready { POLL_INTERVAL } else { START_POLL_INTERVAL });
    }
    tracing::info!("stopping");
    service_manager.stopping();
    exit_at_second(signals);
    node.stop()?;
    tracing::info!("stopped");
    Ok(ExitCode::SUCCESS)
}
