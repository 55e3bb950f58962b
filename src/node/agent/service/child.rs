//! A service in its own process, as the runner sees it.
//!
//! The child gets all events of an entry at once, and writes a result for each. `apply` waits for the next result, so a slow child is just
//! a slow service, and the first event without a result is the one at which the child has crashed.
//!
//! The stock node aborts at a panic, and writes the outputs to the log unchecked. So this file checks each byte of the child.

use std::io::{self, ErrorKind, Read};
use std::time::Duration;

use tercet_core::base::ids::Sequence;
use tercet_core::base::limits::{EVENT_BYTES_MAX, QUERY_BYTES_MAX, SERVICE_OUTPUTS_BYTES_MAX};
use tercet_core::entry::{check_key, parse_event};
use tercet_core::protocol::child::{
    CHILD_PROTOCOL, Duplex, Frames, FromChild, Input, STATE_FRAME_BYTES, ToChild,
};
use tercet_core::protocol::client::{ReplyKind, ReplyView};

use super::machine::{Interrupt, ProcessEnd, StateMachine, WriteState};

/// While the child works, the node looks this often for its first results, and for a reason to give up.
const WAIT: Duration = Duration::from_millis(10);
/// After about 5 s without a hello, the node logs a warning.
const HELLO_WAITS: u32 = 500;
pub const VERSION_BYTES_MAX: usize = 64;

/// The process behind a [`Duplex`]. Dropping it kills the process.
pub trait Process {
    /// How it has ended. `None`: it runs. `is_expected`: it has closed its connection.
    fn find_exit(&mut self, is_expected: bool) -> Option<String>;
}

pub struct ChildSettings<'a> {
    pub name: &'a str,
    pub spins: bool,
    pub state_bytes_max: u64,
}

pub struct Child {
    frames: Frames,
    process: Box<dyn Process>,
    interrupt: Interrupt,
    version: String,
    state_bytes_max: u64,
    /// The events that the child has got, and whose results the runner has not taken.
    events_ahead: usize,
    end: Option<ProcessEnd>,
}

impl Child {
    /// Waits for the child's hello. A failure shows in [`StateMachine::find_end`].
    pub fn connect(
        mut duplex: Box<dyn Duplex + Send>,
        process: Box<dyn Process>,
        ChildSettings { name, spins, state_bytes_max }: ChildSettings<'_>,
        interrupt: Interrupt,
    ) -> Self {
        duplex.set_spinning(spins);
        let frames = Frames::new(duplex);
        let mut child = Self {
            frames,
            process,
            interrupt,
            version: String::new(),
            state_bytes_max,
            events_ahead: 0,
            end: None,
        };
        child.send(&ToChild::Hello { protocol: CHILD_PROTOCOL, spins, name });
        child.version = child.receive_hello().unwrap_or_default();
        child
    }

    fn receive_hello(&mut self) -> Result<String, String> {
        self.receive()?;
        match self.message() {
            Some(FromChild::Hello { protocol: CHILD_PROTOCOL, version })
                if version.len() <= VERSION_BYTES_MAX && !version.contains(char::is_control) =>
            {
                Ok(version.to_owned())
            }
            Some(FromChild::Hello { protocol: CHILD_PROTOCOL, .. }) => {
                Err(self.refuse("its version has over 64 bytes, or control characters"))
            }
            Some(FromChild::Hello { .. }) => {
                Err(self.refuse("its library is of another release; build it with that of the node"))
            }
            _ => Err(self.refuse("it has sent no hello")),
        }
    }

    fn send(&mut self, message: &ToChild<'_>) {
        message.encode(&mut self.frames.outbox);
    }

    fn message(&self) -> Option<FromChild<'_>> {
        FromChild::decode(self.frames.current())
    }

    fn refuse(&mut self, text: &str) -> String {
        self.end.get_or_insert_with(|| ProcessEnd::Invalid(text.to_owned()));
        text.to_owned()
    }

    fn receive(&mut self) -> Result<(), String> {
        self.exchange(|frames, _| frames.receive())
    }

    /// Sends and waits, until `is_done`. That also learns whether all is sent.
    fn exchange(&mut self, is_done: impl Fn(&mut Frames, bool) -> io::Result<bool>) -> Result<(), String> {
        let mut exit = None;
        let mut waits = 0_u32;
        while self.end.is_none() {
            let done = self.frames.send().and_then(|is_sent| is_done(&mut self.frames, is_sent));
            self.end = match done {
                Ok(true) => return Ok(()),
                // The last results of the process come before its end.
                Ok(false) if exit.is_some() => exit.take().map(ProcessEnd::Exited),
                Ok(false) if (self.interrupt)() => Some(ProcessEnd::Interrupted),
                Ok(false) => {
                    // A process of the child can keep the connection open.
                    waits = waits.saturating_add(1);
                    if waits == HELLO_WAITS && self.version.is_empty() && self.frames.current().is_empty() {
                        tracing::warn!(
                            "the service's process runs, but has not called `serve` yet; check its command"
                        );
                    }
                    exit = (waits > 1).then(|| self.process.find_exit(false)).flatten();
                    self.frames.duplex.wait(WAIT).err().map(|error| ProcessEnd::Invalid(error.to_string()))
                }
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    let how = self.process.find_exit(true);
                    Some(ProcessEnd::Exited(
                        how.unwrap_or_else(|| "it has closed its standard input".to_owned()),
                    ))
                }
                Err(error) => Some(ProcessEnd::Invalid(error.to_string())),
            };
        }
        Err(match &self.end {
            Some(ProcessEnd::Exited(how)) => format!("the service's process has ended ({how})"),
            Some(ProcessEnd::Invalid(text)) => text.clone(),
            Some(ProcessEnd::Interrupted) | None => "the service was stopped".to_owned(),
        })
    }

    /// For an answer that doesn't fit the task.
    fn take_failure(&mut self) -> String {
        match self.message() {
            Some(FromChild::Failed(text)) => text.to_owned(),
            _ => self.refuse("an unknown message, or one that doesn't fit its task"),
        }
    }
}

/// Checks what the library guarantees for the outputs of one event.
fn check_outputs(mut bytes: &[u8], mut sequence: Sequence) -> Result<(), String> {
    if bytes.len() > SERVICE_OUTPUTS_BYTES_MAX {
        return Err(format!("the outputs of one event have {} bytes", bytes.len()));
    }
    while !bytes.is_empty() {
        let (event, size) = parse_event(bytes).map_err(|error| format!("an output is invalid: {error}"))?;
        if event.sequence != sequence || size > EVENT_BYTES_MAX {
            return Err(format!("output {sequence} has the sequence {}, and {size} bytes", event.sequence));
        }
        event.row().map_or(Ok(()), |row| check_key(row.key))?;
        sequence = sequence.next();
        bytes = &bytes[size..];
    }
    Ok(())
}

impl StateMachine for Child {
    fn prefetch(&mut self, inputs: &mut dyn Iterator<Item = Input<'_>>, next_output: Sequence) {
        if self.events_ahead == 0 {
            for input in inputs {
                if self.events_ahead == 0 {
                    self.send(&ToChild::Continue(next_output));
                }
                self.send(&ToChild::Apply(input));
                self.events_ahead += 1;
            }
        }
    }

    fn is_ahead(&self) -> bool {
        self.events_ahead > 0
    }

    fn apply(&mut self, input: &Input<'_>, next_output: Sequence) -> Result<Vec<u8>, String> {
        self.prefetch(&mut std::iter::once(*input), next_output);
        self.receive()?;
        self.events_ahead -= 1;
        let checked = match self.message() {
            Some(FromChild::Applied { outputs, .. }) => {
                check_outputs(outputs, next_output).map(|()| outputs.to_vec())
            }
            _ => Err("an event has got another message than its result".to_owned()),
        };
        checked.map_err(|text| self.refuse(&text))
    }

    fn reply(&self) -> ReplyView<'_> {
        match self.message() {
            Some(FromChild::Applied { reply, .. }) => reply,
            _ => ReplyView { kind: ReplyKind::Replied, body: &[] },
        }
    }

    fn query(&mut self, request: &[u8]) -> Result<Vec<u8>, String> {
        self.send(&ToChild::Query(request));
        self.receive()?;
        match self.message() {
            Some(FromChild::Answer(answer)) if answer.len() <= QUERY_BYTES_MAX => Ok(answer.to_vec()),
            _ => Err(self.take_failure()),
        }
    }

    fn hash(&mut self) -> Result<Option<u64>, String> {
        self.send(&ToChild::Hash);
        self.receive()?;
        match self.message() {
            Some(FromChild::Hash(hash)) => Ok(hash),
            _ => Err(self.take_failure()),
        }
    }

    fn save(&mut self) -> Result<WriteState, String> {
        self.send(&ToChild::Save);
        // `None`: the state is too large. The service continues, so the rest is read too.
        let mut state = Some(Vec::new());
        let limit = self.state_bytes_max;
        loop {
            self.receive()?;
            match self.message() {
                Some(FromChild::State(bytes)) => {
                    state.take_if(|state| {
                        (state.len() + bytes.len()) as u64 > limit || state.try_reserve(bytes.len()).is_err()
                    });
                    state.iter_mut().for_each(|state| state.extend_from_slice(bytes));
                }
                Some(FromChild::Done) => {
                    let state = state.ok_or_else(|| {
                        format!("its state exceeds the memory, or the {limit} bytes of limits.service_state_bytes_max")
                    })?;
                    return Ok(Box::new(move |out| out.write_all(&state)));
                }
                _ => return Err(self.take_failure()),
            }
            if (self.interrupt)() {
                self.end = Some(ProcessEnd::Interrupted);
            }
        }
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), String> {
        let mut piece = Vec::new();
        while state
            .take(STATE_FRAME_BYTES as u64)
            .read_to_end(&mut piece)
            .map_err(|error| error.to_string())?
            > 0
        {
            self.send(&ToChild::State(&piece));
            self.exchange(|_, is_sent| Ok(is_sent))?;
            piece.clear();
        }
        self.send(&ToChild::Load);
        self.receive()?;
        if matches!(self.message(), Some(FromChild::Done)) { Ok(()) } else { Err(self.take_failure()) }
    }

    fn version(&self) -> Option<&str> {
        Some(&self.version)
    }

    fn find_end(&mut self, asks_system: bool) -> Option<ProcessEnd> {
        // The results of events that are ahead show where the process has ended.
        if asks_system && self.end.is_none() && !self.is_ahead() {
            self.end = self.process.find_exit(false).map(ProcessEnd::Exited);
        }
        self.end.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tercet_core::base::ids::{LogIndex, Offset};
    use tercet_core::base::prng::Prng;
    use tercet_core::entry::{EventParts, encode_event};
    use tercet_core::protocol::child::Rules;

    use super::*;

    /// A child that sends these bytes, and then ends.
    struct Script(io::Cursor<Vec<u8>>);

    impl Duplex for Script {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.0.read(out)
        }

        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn wait(&mut self, _: Duration) -> io::Result<()> {
            Ok(())
        }
    }

    struct NoProcess;

    impl Process for NoProcess {
        fn find_exit(&mut self, is_expected: bool) -> Option<String> {
            is_expected.then(|| "exit status: 0".to_owned())
        }
    }

    fn connect(bytes: &[u8]) -> Child {
        let mut script = Vec::new();
        FromChild::Hello { protocol: CHILD_PROTOCOL, version: "1" }.encode(&mut script);
        script.extend(bytes);
        let settings = ChildSettings { name: "book", spins: false, state_bytes_max: 10 };
        Child::connect(
            Box::new(Script(io::Cursor::new(script))),
            Box::new(NoProcess),
            settings,
            Arc::new(|| false),
        )
    }

    fn encode_output(sequence: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let sequence = Sequence(sequence);
        let parts = EventParts {
            sequence,
            timestamp_unix_ns: 1,
            priority: 0,
            topic: "out",
            attributes: &[],
            body: b"x",
        };
        encode_event(&mut bytes, &parts).unwrap();
        bytes
    }

    fn encode_result(outputs: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        FromChild::Applied { reply: ReplyView { kind: ReplyKind::Replied, body: b"ok" }, outputs }
            .encode(&mut frame);
        frame
    }

    fn apply(child: &mut Child) -> Result<Vec<u8>, String> {
        let encoded = encode_output(1);
        let input = Input {
            offset: Offset(1),
            index: LogIndex(2),
            written_unix_ns: 1,
            producer: "p",
            event: parse_event(&encoded).unwrap().0,
            is_replayed: false,
            is_skipped: false,
            rules: Rules::WithCalls,
        };
        child.apply(&input, Sequence(5))
    }

    #[test]
    fn outputs_must_continue_the_sequence() {
        assert_eq!(apply(&mut connect(&encode_result(&encode_output(5)))), Ok(encode_output(5)));
        let mut child = connect(&encode_result(&encode_output(6)));
        assert!(apply(&mut child).unwrap_err().starts_with("output 5 has the sequence 6"));
        assert!(matches!(child.find_end(false), Some(ProcessEnd::Invalid(_))));
    }

    #[test]
    fn changed_result_is_valid_or_ends_the_child() {
        let frame = encode_result(&encode_output(5));
        let mut prng = Prng::new(1);
        let mut ends = 0;
        for _ in 0..2000 {
            let mut changed = frame.clone();
            changed[prng.below(frame.len() as u64) as usize] = prng.below(256) as u8;
            let mut child = connect(&changed);
            match apply(&mut child) {
                Ok(outputs) => assert_eq!(check_outputs(&outputs, Sequence(5)), Ok(())),
                Err(_) => {
                    assert!(child.find_end(false).is_some());
                    ends += 1;
                }
            }
        }
        assert!(ends > 500, "{ends}");
    }

    #[test]
    fn large_state_fails_only_the_save() {
        let mut frames = Vec::new();
        (0..3).for_each(|_| FromChild::State(b"12345").encode(&mut frames));
        FromChild::Done.encode(&mut frames);
        let mut child = connect(&frames);
        assert!(child.save().err().unwrap().contains("the 10 bytes of limits.service_state_bytes_max"));
        assert!(child.end.is_none());
    }
}
