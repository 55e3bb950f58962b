//! The key and the id of an event reach the cluster as attributes, however the program sends the event.

use std::assert_matches;
use std::time::Duration;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::entry::{EventView, checked_events, delayed_attributes};
use tercet_core::protocol::client::{AckKind, AckRun};

use super::consumer::{open, start};
use super::fake::{FakeCluster, PRODUCER};
use crate::{Due, Error, Event, Transaction};

const ORDER_ATTRIBUTES: &str = "key=alice tercet.id=o17 shop=7";

fn order() -> Event<'static> {
    Event::new("orders", "tea").key("alice").with_attributes(&[("key", b"old"), ("shop", b"7")]).id(b"o17")
}

fn format_attributes<'a>(attributes: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> String {
    let pairs = attributes.into_iter().map(|(name, value)| format!("{name}={}", value.escape_ascii()));
    Vec::from_iter(pairs).join(" ")
}

fn format_flat(event: Event<'_>) -> String {
    event.flatten(|event| format_attributes(event.attributes.iter().copied()))
}

fn list_received(cluster: &FakeCluster) -> Vec<String> {
    checked_events(&cluster.state().received).map(|event| format_attributes(event.attributes)).collect()
}

fn due() -> Due {
    Due::after(Duration::from_secs(30)).named("reminder")
}

#[track_caller]
fn assert_is_timer_of_order(timer: &EventView<'_>) {
    assert_eq!(timer.attributes.get("key"), Some(&b"reminder"[..]));
    assert_eq!(timer.attributes.get("tercet.id"), Some(&b"o17"[..]));
    assert_eq!(format_attributes(delayed_attributes(timer.attributes)), "key=alice shop=7");
}

#[test]
fn methods_replace_attributes_in_any_order() {
    let given: &[(&str, &[u8])] = &[("key", b"a"), ("shop", b"7"), ("tercet.id", b"b"), ("key", b"c")];
    let event = Event::new("orders", "");
    assert_eq!(format_flat(event.key("alice").id("o17").with_attributes(given)), ORDER_ATTRIBUTES);
    assert_eq!(format_flat(event.with_attributes(given).id("o17").key("bob").key("alice")), ORDER_ATTRIBUTES);
    assert_eq!(format_flat(event.with_attributes(given).key(&vec![255])), r"key=\xff shop=7 tercet.id=b");
    assert_eq!(format_flat(event.with_attributes(given).id("o17")), "tercet.id=o17 key=a shop=7 key=c");
    assert_eq!(format_flat(event.with_attributes(given)), "key=a shop=7 tercet.id=b key=c");
    assert_eq!(format_flat(event.key("")), "key=");
}

#[test]
fn key_and_id_count_as_attributes() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("shop").unwrap();
    let given = [("a", &b"1"[..]); 63];
    for count in [0, 6, 7, 62] {
        publisher.publish(order().with_attributes(&given[..count])).unwrap();
        let expected = format!("key=alice tercet.id=o17{}", " a=1".repeat(count));
        assert_eq!(list_received(&cluster).pop(), Some(expected));
    }
    assert_matches!(publisher.send(order().with_attributes(&given)), Err(Error::BadName(_)));
    assert_matches!(publisher.send(order().id("")), Err(Error::BadName(_)));
}

#[test]
fn publishers_send_key_and_id() {
    let cluster = FakeCluster::start(1);
    let mut publisher = cluster.client().publisher("shop").unwrap();
    publisher.add(order(), true).unwrap();
    publisher.publish(order()).unwrap();
    publisher.into_shared().publish(order()).unwrap();
    assert_eq!(list_received(&cluster), [ORDER_ATTRIBUTES; 3]);
}

#[test]
fn timer_keeps_name_and_key_apart() {
    let cluster = FakeCluster::start(1);
    cluster.client().publisher("shop").unwrap().publish_later(order(), due()).unwrap();
    assert_is_timer_of_order(&checked_events(&cluster.state().received).next().unwrap());
}

#[test]
fn transaction_sends_key_and_id() {
    let cluster = FakeCluster::start(1);
    cluster.state().transaction_runs.push(AckRun {
        producer_id: PRODUCER,
        first_sequence: Sequence(1),
        first_offset: Offset(1),
        count: 1,
        kind: AckKind::Duplicate,
    });
    let mut transaction = Transaction::new();
    transaction.send_later(order(), due());
    cluster.client().transactions().commit(&transaction).unwrap();
    assert_is_timer_of_order(&checked_events(&cluster.state().received).next().unwrap());

    transaction.id("another");
    let error = cluster.client().transactions().commit(&transaction).unwrap_err();
    assert!(error.to_string().contains("its first event has another id"), "{error}");
}

#[test]
fn outputs_send_key_and_id() {
    let cluster = start(1);
    let mut consumer = open(&cluster).unwrap();
    let waker = consumer.waker();
    let ended = consumer.run(|_, outputs| {
        outputs.send(order())?;
        outputs.send_later(order(), due())?;
        Ok(waker.wake()?)
    });
    assert_eq!(ended, Ok(()));
    drop(consumer);

    let state = cluster.state();
    let outputs = state.consumer.steps.iter().flat_map(|step| &step.outputs).take(2);
    let found = outputs.map(|(_, _, attributes)| {
        let given =
            attributes.iter().filter(|(name, _)| ["key", "tercet.id", "shop"].contains(&name.as_str()));
        format_attributes(given.map(|(name, value)| (name.as_str(), value.as_bytes())))
    });
    assert_eq!(Vec::from_iter(found), [ORDER_ATTRIBUTES, &format!("key=reminder {ORDER_ATTRIBUTES}")]);
}
