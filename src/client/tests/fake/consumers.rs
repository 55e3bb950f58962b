//! The only consumer of the fake cluster.

use tercet_core::base::ids::{Epoch, Offset, ProducerId, Sequence};
use tercet_core::entry::EventView;
use tercet_core::protocol::client::{
    Advance, AdvanceOutcome, ClientMessage, ConsumerBinding, ConsumerDetails, ConsumerOpened, Opening,
    RequestErrorCode, ServerMessage, Suspects, Waiting,
};

const CONSUMER: ProducerId = ProducerId(12);
const NAME: &str = "mailer";

/// A request that was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    pub position: u64,
    pub attempts: u32,
    pub suspects: Suspects,
    pub outputs: Vec<Output>,
}

/// Topic, body, and the attributes with their values as text.
pub type Output = (String, String, Vec<(String, String)>);

/// What the cluster stores of the consumer, and settings.
pub struct StoredConsumer {
    pub epoch: u32,
    pub is_reset: bool,
    pub steps: Vec<Step>,
    /// Each opening reports this many.
    pub crashes: u32,
    /// Only this many steps are answered.
    pub answer_limit: usize,
    /// Each request to open it is answered with this.
    pub refuse: Option<(RequestErrorCode, &'static str)>,
    /// False: the client lacks the permission for the topics of its outputs.
    pub allows_outputs: bool,
}

impl Default for StoredConsumer {
    fn default() -> Self {
        Self {
            epoch: 0,
            is_reset: false,
            steps: Vec::new(),
            crashes: 0,
            answer_limit: usize::MAX,
            refuse: None,
            allows_outputs: true,
        }
    }
}

impl StoredConsumer {
    fn next_sequence(&self) -> u64 {
        self.steps.iter().map(|step| step.outputs.len() as u64).sum::<u64>() + 1
    }

    /// `None`: the answer is held back.
    pub(super) fn answer(&mut self, message: &ClientMessage<'_>) -> Option<ServerMessage<'static>> {
        match message {
            ClientMessage::OpenConsumer { request_id, opening: Opening::Reset { position, .. }, .. } => {
                Some(self.open(*request_id, *position))
            }
            ClientMessage::OpenConsumer { request_id, .. } => Some(self.open(*request_id, Offset::ZERO)),
            ClientMessage::DescribeConsumers { request_id, is_single, name } => {
                let is_wanted = if *is_single { *name == NAME } else { *name < NAME };
                let consumers = self.describe().filter(|_| is_wanted).into_iter().collect();
                Some(ServerMessage::ConsumerDetails { request_id: *request_id, next: "".into(), consumers })
            }
            ClientMessage::GetBinding { request_id, .. } => {
                let binding = ConsumerBinding {
                    filter: "*".into(),
                    table: "".into(),
                    takes_retries: true,
                    replays: Vec::new(),
                };
                Some(ServerMessage::Binding { request_id: *request_id, binding: Box::new(binding) })
            }
            ClientMessage::FindWaiting { request_id, .. } => {
                Some(ServerMessage::Waiting { request_id: *request_id, results: vec![Waiting::Unknown] })
            }
            ClientMessage::Advance(advance) if advance.event_count > 0 && !self.allows_outputs => {
                let code = RequestErrorCode::NotAllowed;
                Some(ServerMessage::RequestError {
                    request_id: advance.request_id,
                    code,
                    text: "no permission",
                })
            }
            ClientMessage::Advance(advance) => self.advance(advance),
            _ => None,
        }
    }

    fn open(&mut self, request_id: u64, reset_to: Offset) -> ServerMessage<'static> {
        if let Some((code, text)) = self.refuse {
            return ServerMessage::RequestError { request_id, code, text };
        }
        self.epoch += 1;
        self.is_reset = reset_to > Offset::ZERO;
        if self.is_reset {
            self.steps.push(Step {
                position: reset_to.0,
                attempts: 0,
                suspects: Suspects::None,
                outputs: Vec::new(),
            });
        }
        let last = self.steps.last();
        ServerMessage::ConsumerOpened(ConsumerOpened {
            replay: Default::default(),
            request_id,
            producer_id: CONSUMER,
            epoch: Epoch(self.epoch),
            next_sequence: Sequence(self.next_sequence()),
            position: Offset(last.map_or(0, |step| step.position)),
            attempts: last.map_or(0, |step| step.attempts),
            crashes: self.crashes,
            is_outage: false,
        })
    }

    fn describe(&self) -> Option<ConsumerDetails<'static>> {
        self.steps.last().map(|last| ConsumerDetails {
            name: NAME.into(),
            epoch: Epoch(self.epoch),
            position: Offset(last.position),
            attempts: last.attempts,
            idle_ns: 0,
            events_behind: 0,
            time_behind_ns: 0,
            deleted_unread: 0,
        })
    }

    fn advance(&mut self, advance: &Advance<'_>) -> Option<ServerMessage<'static>> {
        assert_eq!(advance.producer_id, CONSUMER);
        let expected = Sequence(self.next_sequence());
        let position = self.steps.last().map_or(0, |step| step.position);
        let outcome = if advance.epoch.0 < self.epoch {
            AdvanceOutcome::Fenced { epoch: Epoch(self.epoch), is_reset: self.is_reset }
        } else if advance.next_sequence > expected {
            AdvanceOutcome::SequenceGap { expected }
        } else {
            let is_late = advance.position.0 < position
                || (advance.event_count > 0 && advance.next_sequence < expected);
            if !is_late {
                self.apply(advance);
            }
            AdvanceOutcome::Done { first_offset: Offset::ZERO }
        };
        let is_answered = self.steps.len() <= self.answer_limit;
        is_answered.then_some(ServerMessage::Advanced { request_id: advance.request_id, outcome })
    }

    fn apply(&mut self, advance: &Advance<'_>) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let output = |event: EventView<'_>| {
            let attributes = event.attributes.iter().map(|(name, value)| (name.to_owned(), text(value)));
            (event.topic.to_owned(), text(event.body), attributes.collect())
        };
        let outputs: Vec<_> = advance.events().map(|event| output(event.unwrap())).collect();
        assert_eq!(outputs.len(), usize::from(advance.event_count));
        self.steps.push(Step {
            position: advance.position.0,
            attempts: advance.attempts,
            suspects: advance.suspects,
            outputs,
        });
    }
}
