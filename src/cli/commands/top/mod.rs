//! `tercet top`: the state of a cluster, live.
//!
//! One thread takes samples of the nodes. The main thread draws them and reads the keyboard. The command changes nothing in the
//! cluster.

mod draw;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::time::Duration;

use clap::Args;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use tercet_client::Cluster;
use tercet_ops::health::sample::{History, Sample};
use tercet_ops::health::{ANSWER_TIMEOUT, no_answer};

use crate::args::connect::{self, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::{Failure, INTERRUPTED, Outcome};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output;

#[derive(Args)]
pub struct TopOptions {
    /// Client addresses of the nodes to show, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    pub servers: String,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Time between two updates
    #[arg(long, default_value = "1s", value_parser = parse_timeout)]
    pub interval: Duration,
    /// Print one frame as text
    #[arg(long)]
    pub once: bool,
}

/// How long a key press waits at most.
const KEY_INTERVAL: Duration = Duration::from_millis(50);
/// The size of a frame that is not printed to a terminal.
const PRINTED_WIDTH: u16 = 150;
const PRINTED_HEIGHT: u16 = 200;

pub fn run(options: &TopOptions) -> Outcome {
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet top", ANSWER_TIMEOUT)?;
    if options.once {
        return print_once(&cluster, options.interval);
    }
    if !io::stdout().is_terminal() {
        return Err(Failure::usage("stdout is not a terminal; use --once"));
    }
    let samples = start_sampling(cluster, options.interval);
    let interrupt = Interrupt::install(GRACE)?;
    // This switches the terminal to raw mode, in which Ctrl-C is a key and no signal. A panic hook restores the terminal.
    let mut terminal = ratatui::try_init()?;
    let code = show_until_key(&mut terminal, &samples, &interrupt);
    ratatui::try_restore()?;
    code
}

/// Asks the nodes in a thread of its own, so that a node that does not answer delays no key press.
fn start_sampling(cluster: Cluster, interval: Duration) -> Receiver<Sample> {
    let (sender, receiver) = sync_channel(1);
    std::thread::spawn(move || {
        while let Ok(sample) = Sample::take(&cluster) {
            if sender.send(sample).is_err() {
                return;
            }
            std::thread::sleep(interval);
        }
    });
    receiver
}

fn show_until_key(
    terminal: &mut ratatui::DefaultTerminal,
    samples: &Receiver<Sample>,
    interrupt: &Interrupt,
) -> Outcome {
    let mut history = History::default();
    loop {
        interrupt.check()?;
        match samples.try_recv() {
            Ok(sample) => history.add(sample),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                return Err(Failure::new(crate::terminal::exit::FAILED, "cannot open a socket"));
            }
        }
        terminal.draw(|frame| draw::draw(frame, &history))?;
        if !event::poll(KEY_INTERVAL)? {
            continue;
        }
        let Event::Key(key) = event::read()? else { continue };
        let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
        if key.kind == KeyEventKind::Press && is_ctrl_c {
            return Ok(ExitCode::from(INTERRUPTED));
        }
        if key.kind == KeyEventKind::Press && matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
            return Ok(ExitCode::SUCCESS);
        }
    }
}

/// Prints one frame. It takes two samples, because the rates come from their difference.
fn print_once(cluster: &Cluster, interval: Duration) -> Outcome {
    let mut history = History::default();
    history.add(Sample::take(cluster)?);
    std::thread::sleep(interval);
    history.add(Sample::take(cluster)?);
    output::print_stdout(format_args!("{}\n", draw_text(&history, PRINTED_WIDTH, PRINTED_HEIGHT)))?;
    match history.last.filter(|sample| sample.answers().next().is_none()) {
        Some(sample) => Err(no_answer(&sample.rows).into()),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// A frame of this width and height, as text.
fn draw_text(history: &History, width: u16, height: u16) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
    let Ok(drawn) = terminal.draw(|frame| draw::draw(frame, history));
    let buffer = drawn.buffer;
    let cells: Vec<&str> = buffer.content.iter().map(ratatui::buffer::Cell::symbol).collect();
    let lines: Vec<String> =
        cells.chunks(usize::from(width)).map(|line| line.concat().trim_end().to_owned()).collect();
    lines.join("\n").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tercet_client::Cluster;

    use super::{History, Sample, draw_text};

    #[test]
    fn narrow_terminal_shows_whole_problems() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let mut history = History::default();
        history.add(Sample::take(&Cluster::at(&[address]).unwrap()).unwrap());
        let text = draw_text(&history, 80, 24);
        let words: Vec<&str> = text.split_whitespace().collect();
        let problem = history.problems[0].to_string();
        assert!(problem.len() > 80 && words.join(" ").contains(&problem), "'{problem}' is not in:\n{text}");
    }
}
