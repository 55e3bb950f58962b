//! `ServiceTest` follows the rules of a real node.

#[path = "../basics/service_script.rs"]
mod script;

mod deep {
    use std::time::Duration;

    use tercet::base::limits::WRITES_MAX;
    use tercet::{Cluster, Durability, Event, Node, ServiceOutput, Settings, StartAt, StoredEvent};

    use super::script::{Script, run_script};
    use crate::cluster::{LIMIT, TestCluster, unused_address};

    #[test]
    fn consumer_learns_that_rows_and_timers_count() {
        let cluster = TestCluster::start(1);
        let client = Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT);
        client.publisher("p").expect("a leader").publish(Event::new("jobs", "a")).expect("a leader");
        let mut consumer = client.consumer("c", StartAt::Earliest, "jobs").expect("a leader");
        let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("a job");
        (0..WRITES_MAX).try_for_each(|key| outputs.put("rows", key.to_string(), "")).expect("they fit");
        let error = outputs.cancel("due", "a").expect_err("one too many").to_string();
        assert!(error.contains("each put, delete, timer and cancel counts"), "{error}");
    }

    fn start_node(dir: &std::path::Path, client: &str) -> Node {
        let text = format!(
            "cluster = 'test'\nnode_id = 1\ndata_dir = '{}/node'\n[[nodes]]\nid = 1\nclient = '{client}'\npeer = '{}'\n",
            dir.display(),
            unused_address()
        );
        let mut settings = Settings::from_toml(&text).expect("valid settings");
        settings.log.durability = Durability::Memory;
        let node = Node::builder(settings)
            .format_if_new()
            .service("script", Script::default)
            .start()
            .expect("a node");
        assert!(node.wait_until_ready(LIMIT));
        node
    }

    fn assert_same(real: StoredEvent<'_>, tested: &ServiceOutput) {
        assert_eq!((real.offset, real.topic, real.body), (tested.offset, &*tested.topic, &*tested.body));
        let attributes = tested.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
        assert_eq!(real.attributes().collect::<Vec<_>>(), attributes.collect::<Vec<_>>());
    }

    /// Each input waits for the outputs and short timers of the input before it. So even the offsets must be equal.
    #[test]
    fn real_node_has_the_same_outputs() {
        const INPUTS: [(&str, &str); 10] = [
            ("put", "2"),
            ("after", "1"),
            ("after", "9000000"),
            ("after", "soon"),
            ("at", "0"),
            ("cancel", "9000000"),
            ("expire", "0"),
            ("put", "64"),
            ("seen", ""),
            ("other", "7"),
        ];
        let dir = tempfile::tempdir().expect("a temporary directory");
        let address = unused_address();
        let _node = start_node(dir.path(), &address);
        let cluster = Cluster::new(&address).expect("an address");
        let mut publisher = cluster.publisher("service-test").expect("a leader");
        let mut log = cluster.subscribe_to(StartAt::Earliest, &["*", "tercet.later.*"]).expect("a node");
        run_script(|script| {
            for (number, (topic, body)) in (0..1000).zip(INPUTS.iter().cycle()) {
                let id = (number % 950).to_string();
                let attributes = [("tercet.id", id.as_bytes())];
                let event = Event::new(topic, body).with_attributes(&attributes);
                let ack = publisher.publish(event).expect("a leader");
                let mut outputs = script.publish(event);
                assert_eq!(outputs.is_empty(), ack.is_duplicate);
                outputs.extend(script.advance(Duration::from_millis(1)));
                while !outputs.is_empty() {
                    let real = log.next(LIMIT).expect("a node").expect("an output");
                    if real.producer == "script" {
                        assert_same(real, &outputs.remove(0));
                    }
                }
            }
            let answer = cluster.service("script").and_then(|mut service| service.query("", None));
            assert_eq!(answer.expect("an answer"), script.query(""));
        });
    }
}
