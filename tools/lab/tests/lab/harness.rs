//! The parts of the harness that need no node: the proxy, the history of a load, and the faulty disk.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use tercet::base::pace::Pace;
use tercet::host::ports::free_addresses;
use tercet::log::{Disk, DiskFile};
use tercet_lab::harness::faulty_disk::{FaultyDisk, forget_unsynced, revert_unsynced};
use tercet_lab::harness::load::{AckRun, History};
use tercet_lab::harness::proxy::{Direction, LinkId, Proxy, Traffic};

/// Timeout of steps that normally take much less time.
const LIMIT: Duration = Duration::from_secs(20);
/// After this time without bytes, a stream counts as silent.
const SILENCE: Duration = Duration::from_millis(150);

struct Rig {
    proxy: Proxy,
    link: LinkId,
    front: SocketAddr,
    target: TcpListener,
}

impl Rig {
    fn new() -> Self {
        let target = TcpListener::bind("127.0.0.1:0").unwrap();
        let front = free_addresses(1).unwrap()[0];
        let proxy = Proxy::start().unwrap();
        let link = proxy.add(front, target.local_addr().unwrap()).unwrap();
        Self { proxy, link, front, target }
    }

    fn dial(&self) -> TcpStream {
        let stream = TcpStream::connect(self.front).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream
    }

    fn accept(&self) -> TcpStream {
        let stream = self.target.accept().unwrap().0;
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream
    }

    fn pair(&self) -> (TcpStream, TcpStream) {
        (self.dial(), self.accept())
    }

    fn set(&self, direction: Direction, traffic: Traffic) {
        self.proxy.set(self.link, direction, traffic).unwrap();
    }
}

fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut read = vec![0; bytes.len()];
    stream.read_exact(&mut read).unwrap();
    assert_eq!(read, bytes);
}

fn expect_silence(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(SILENCE)).unwrap();
    let error = stream.read(&mut [0]).expect_err("neither bytes nor a close");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    stream.set_read_timeout(Some(LIMIT)).unwrap();
}

#[test]
fn proxy_forwards_bytes_and_closes() {
    let rig = Rig::new();
    let (mut near, mut far) = rig.pair();
    let long: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
    let sent = long.clone();
    let writer = std::thread::spawn(move || {
        near.write_all(&sent).unwrap();
        near.shutdown(std::net::Shutdown::Write).unwrap();
        near
    });
    let mut read = Vec::new();
    far.read_to_end(&mut read).unwrap();
    assert!(read == long);
    far.write_all(b"back").unwrap();
    expect(&mut writer.join().unwrap(), b"back");
}

#[test]
fn cut_holds_bytes_in_one_direction() {
    let rig = Rig::new();
    let (mut near, mut far) = rig.pair();
    near.write_all(b"a").unwrap();
    expect(&mut far, b"a");
    rig.set(Direction::Forward, Traffic::Cut);
    near.write_all(b"b").unwrap();
    expect_silence(&mut far);
    far.write_all(b"c").unwrap();
    expect(&mut near, b"c");
    near.shutdown(std::net::Shutdown::Write).unwrap();
    expect_silence(&mut far);
    rig.set(Direction::Forward, Traffic::Pass);
    expect(&mut far, b"b");
    assert_eq!(far.read(&mut [0]).unwrap(), 0, "the close arrives after the bytes");
}

#[test]
fn connection_during_cut_reaches_target_later() {
    let rig = Rig::new();
    rig.set(Direction::Backward, Traffic::Cut);
    let given_up = rig.dial();
    let mut near = rig.dial();
    near.write_all(b"hello").unwrap();
    expect_silence(&mut near);
    rig.target.set_nonblocking(true).unwrap();
    assert_eq!(rig.target.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    rig.target.set_nonblocking(false).unwrap();
    drop(given_up);
    std::thread::sleep(SILENCE);
    rig.set(Direction::Backward, Traffic::Pass);
    let mut far = rig.accept();
    expect(&mut far, b"hello");
    rig.target.set_nonblocking(true).unwrap();
    std::thread::sleep(SILENCE);
    assert_eq!(
        rig.target.accept().unwrap_err().kind(),
        ErrorKind::WouldBlock,
        "the closed connection never reaches the target"
    );
}

#[test]
fn delay_keeps_the_order_of_bytes() {
    let rig = Rig::new();
    let (mut near, mut far) = rig.pair();
    let delay = Duration::from_millis(200);
    rig.set(Direction::Forward, Traffic::Delay(delay));
    let sent = Instant::now();
    near.write_all(b"one").unwrap();
    std::thread::sleep(Duration::from_millis(20));
    rig.set(Direction::Forward, Traffic::Pass);
    near.write_all(b"two").unwrap();
    expect(&mut far, b"onetwo");
    assert!(sent.elapsed() >= delay);
}

#[test]
fn refused_link_accepts_after_listening_again() {
    let rig = Rig::new();
    let (mut near, mut far) = rig.pair();
    rig.proxy.refuse(rig.link, true).unwrap();
    assert_eq!(near.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(far.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(TcpStream::connect(rig.front).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    rig.proxy.listen(rig.link).unwrap();
    let (mut near, mut far) = rig.pair();
    near.write_all(b"again").unwrap();
    expect(&mut far, b"again");
}

#[test]
fn missing_target_resets_the_client() {
    let rig = Rig::new();
    let Rig { proxy, link: _, front, target } = rig;
    drop(target);
    // The reset may arrive so early that `connect` itself reports it.
    let outcome = TcpStream::connect(front).and_then(|mut near| {
        near.set_read_timeout(Some(LIMIT))?;
        near.read(&mut [0])
    });
    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::ConnectionReset);
    drop(proxy);
    assert_eq!(TcpStream::connect(front).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

fn run(first_sequence: u64, count: u32, first_offset: u64, at_ms: u64) -> AckRun {
    AckRun { first_sequence, count, first_offset, at_ns: at_ms * 1_000_000 }
}

#[test]
fn outage_is_measured_from_due_times() {
    // Due every 10 ms: sequence n at (n - 1) * 10.
    let pace = Pace::new(100.0);
    let runs = vec![run(1, 1, 1, 300), run(2, 3, 2, 340), run(5, 1, 5, 345), run(6, 2, 6, 60)];
    let history = History { runs, ..History::default() };
    let ms = |from: u64, to: u64| history.slowest_ns(&pace, from * 1_000_000, to * 1_000_000) / 1_000_000;
    assert_eq!(ms(0, 100), 330, "of events acknowledged together, the first counts");
    assert_eq!(ms(15, 100), 320, "the second of the three was due at 20");
    assert_eq!(ms(31, 100), 305);
    assert_eq!(ms(45, 100), 10, "events that were due before the window don't count");
    assert_eq!(ms(500, 600), 0);
}

#[test]
fn missing_and_repeated_acknowledgements_are_counted() {
    let with = |runs: &[AckRun]| History { runs: runs.to_vec(), ..History::default() }.offsets(4);
    let (offsets, wrong) = with(&[run(1, 2, 7, 0), run(3, 2, 0, 0)]);
    assert_eq!(offsets, [Some(7), Some(8), Some(0), Some(0)]);
    assert_eq!(wrong, 0);
    assert_eq!(with(&[run(1, 2, 7, 0), run(4, 1, 9, 0)]).1, 1, "no acknowledgement of the third event");
    assert_eq!(with(&[run(1, 4, 7, 0), run(2, 1, 8, 0)]).1, 1, "two acknowledgements of the second event");
    assert_eq!(with(&[run(1, 5, 7, 0)]).1, 1, "an acknowledgement of an event that was never sent");
}

#[test]
fn only_power_cut_reverts_unsynced_writes() {
    let control = tempfile::tempdir().unwrap();
    let data = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::with_control(control.path());
    let path = data.path().join("group-0/seg");
    disk.create_dir_all(path.parent().unwrap()).unwrap();
    let file = disk.create(&path, 8).unwrap();
    let write = |bytes: &[u8], position| file.write_at(&[IoSlice::new(bytes)], position).unwrap();
    write(b"aaaaaaaa", 0);
    file.sync_data().unwrap();
    write(b"bbbb", 0);
    write(b"cccc", 2);
    // A torn record: its write never started.
    let undo = fs::read_dir(control.path()).unwrap().next().unwrap().unwrap().path();
    OpenOptions::new().append(true).open(undo).unwrap().write_all(&[7; 11]).unwrap();
    forget_unsynced(control.path()).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"bbccccaa", "the page cache outlives a process");
    write(b"dd", 0);
    write(b"ee", 1);
    revert_unsynced(control.path(), data.path()).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"bbccccaa");
    assert_eq!(fs::read_dir(control.path()).unwrap().count(), 0, "the records are used up");
}
