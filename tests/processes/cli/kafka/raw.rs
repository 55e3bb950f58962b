//! A client without checks or retries. Errors are Kafka's codes. `orders:2` means partition 2 of `orders`, and `orders` partition 0.

use std::io::{Read, Write};
use std::net::TcpStream;

use tercet::kafka::wire::{Api, BatchWriter, Header, Malformed, Reader, Record, Writer};

use crate::cluster::{LIMIT, wait_for};

pub fn batch(values: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    for (offset, value) in (0..).zip(values) {
        writer.push(offset, &Record { value: Some(value.as_ref()), ..Record::default() });
    }
    writer.finish()
}

/// Overwrites bytes of a batch, and corrects its length and checksum.
pub fn changed(mut batch: Vec<u8>, at: usize, bytes: &[u8]) -> Vec<u8> {
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    let length = batch.len() as u32 - 12;
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

/// A batch of the idempotent producer 7.
pub fn stamped(sequence: i32, values: &[impl AsRef<[u8]>]) -> Vec<u8> {
    stamped_by((7, 0), sequence, values)
}

pub fn stamped_by((id, epoch): (i64, i16), sequence: i32, values: &[impl AsRef<[u8]>]) -> Vec<u8> {
    changed(
        batch(values),
        43,
        &[&id.to_be_bytes()[..], &epoch.to_be_bytes(), &sequence.to_be_bytes()].concat(),
    )
}

pub fn request(api: Api, version: i16, body: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
    let mut w = Header { key: api as i16, version, correlation_id: 1, client_id: "raw" }.begin_request();
    body(&mut w);
    w.finish().concat()
}

/// Writes a topic up to the number of its only partition.
fn write_partition<'a>(w: &'a mut Writer, name: &str) -> &'a mut Writer {
    let (topic, index) = name.split_once(':').unwrap_or((name, "0"));
    w.string(topic).i32(1).i32(index.parse().expect("a number"))
}

pub fn produce_request(acks: i16, topic: &str, batch: &[u8]) -> Vec<u8> {
    request(Api::Produce, 3, |w| {
        write_partition(w.nullable_string(None).i16(acks).i32(0).i32(1), topic).bytes(batch)
    })
}

/// It may wait for a minute.
pub fn create_request(topic: &str, partitions: i32) -> Vec<u8> {
    request(Api::CreateTopics, 2, |w| {
        w.i32(1).string(topic).i32(partitions).i16(3).i32(0).i32(0).i32(60_000).i8(0)
    })
}

pub fn fetch_request(topics: &[(impl AsRef<str>, u64)]) -> Vec<u8> {
    request(Api::Fetch, 4, |w| {
        w.i32(-1).i32(100).i32(1).i32(i32::MAX).i8(0);
        w.array(topics, |w, (topic, offset)| {
            write_partition(w, topic.as_ref()).i64(*offset as i64).i32(i32::MAX)
        })
    })
}

/// Offsets and values, and the high watermark.
pub type Fetched = Result<(Vec<(u64, String)>, u64), i16>;
/// Its generation and id.
pub type Member = (i32, String);

/// Its name, and each partition's error code.
pub type Topic = (String, Result<Vec<i16>, i16>);

pub struct Client(pub TcpStream);

fn result<T>(code: i16, value: T) -> Result<T, i16> {
    if code == 0 { Ok(value) } else { Err(code) }
}

/// Skips to the first partition's fields.
fn first_partition(r: &mut Reader<'_>) -> Result<(), Malformed> {
    r.i32().and_then(|_| r.string()).and_then(|_| r.take(8)).map(drop)
}

fn read_batches(mut batches: &[u8]) -> Result<Vec<(u64, String)>, Malformed> {
    let mut all = Vec::new();
    while !batches.is_empty() {
        let (batch, rest) = batches.split_at(12 + Reader::new(&batches[8..]).i32()? as usize);
        all.extend(read_records(batch)?);
        batches = rest;
    }
    Ok(all)
}

fn read_records(batch: &[u8]) -> Result<Vec<(u64, String)>, Malformed> {
    // Only a control batch has attributes.
    if batch[22] != 0 {
        return Ok(Vec::new());
    }
    let base = Reader::new(batch).i64()?;
    let mut r = Reader::new(&batch[61..]);
    let mut all = Vec::new();
    while !r.rest().is_empty() {
        let mut record = Reader::new(r.varint_bytes()?.unwrap_or_default());
        let _ = record.i8()?;
        let _ = record.varint()?;
        let delta = record.varint()?;
        let _ = record.varint_bytes()?;
        let value = String::from_utf8_lossy(record.varint_bytes()?.unwrap_or_default());
        all.push(((base + delta) as u64, value.into_owned()));
    }
    Ok(all)
}

impl Client {
    pub fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("a gateway");
        stream.set_read_timeout(Some(LIMIT)).expect("a socket");
        Self(stream)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("an open connection");
    }

    /// Waits until the gateway closes the connection or sends something.
    pub fn is_closed(&mut self) -> bool {
        self.0
            .peek(&mut [0])
            .map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |count| count == 0)
    }

    pub fn receive<T>(&mut self, decode: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>) -> T {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).expect("a response");
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut bytes).expect("a whole response");
        decode(&mut Reader::new(&bytes[4..])).expect("a valid response")
    }

    /// Sends a request whose response begins with its code.
    pub fn ask(&mut self, request: &[u8]) -> Result<(), i16> {
        self.send(request);
        result(self.receive(|r| r.i16()), ())
    }

    pub fn log_in(&mut self, name: &str, password: &str) -> Result<(), i16> {
        self.ask(&request(Api::SaslHandshake, 1, |w| w.string("PLAIN")))?;
        self.ask(&request(Api::SaslAuthenticate, 0, |w| w.bytes(format!("\0{name}\0{password}").as_bytes())))
    }

    /// The ports of all gateways, and the topics. `None` asks for all topics.
    pub fn metadata(&mut self, topics: Option<&[String]>, creates: bool) -> (Vec<u16>, Vec<Topic>) {
        self.send(&request(Api::Metadata, 4, |w| {
            match topics {
                Some(topics) => w.array(topics, |w, topic| w.string(topic)),
                None => w.i32(-1),
            }
            .i8(creates.into())
        }));
        self.receive(|r| {
            let _ = r.i32()?;
            let brokers = r.array(|r| Ok((r.i32()?, r.string()?, r.i32()? as u16, r.string()?)))?;
            let _cluster = (r.string()?, r.i32()?);
            let topics = r.array(|r| {
                let code = r.i16()?;
                let name = r.string()?;
                let _ = r.i8()?;
                let codes =
                    r.array(|r| Ok((r.i16()?, r.take(8)?, r.array(Reader::i32)?, r.array(Reader::i32)?).0))?;
                Ok((name.to_owned(), result(code, codes)))
            })?;
            Ok((brokers.iter().map(|broker| broker.2).collect(), topics))
        })
    }

    /// The port of the gateway for the group, and for the topic, with this name.
    pub fn find_gateway(&mut self, name: &str) -> u16 {
        self.send(&request(Api::FindCoordinator, 0, |w| w.string(name)));
        self.receive(|r| Ok((r.take(6)?, r.string()?, r.i32()?).2 as u16))
    }

    pub fn produce(&mut self, topic: &str, batch: &[u8]) -> Result<i64, i16> {
        self.send(&produce_request(-1, topic, batch));
        self.produced()
    }

    pub fn produced(&mut self) -> Result<i64, i16> {
        self.receive(|r| first_partition(r).and_then(|()| Ok(result(r.i16()?, r.i64()?))))
    }

    pub fn fetch_all(&mut self, topics: &[(impl AsRef<str>, u64)]) -> Vec<Fetched> {
        self.send(&fetch_request(topics));
        self.fetched()
    }

    pub fn fetched(&mut self) -> Vec<Fetched> {
        self.receive(|r| {
            let read_partition = |r: &mut Reader<'_>| {
                let _ = r.i32()?;
                let code = r.i16()?;
                let end = r.i64()?;
                let _ = r.take(12)?;
                Ok(result(code, (read_batches(r.bytes()?)?, end as u64)))
            };
            r.i32()?;
            Ok(r.array(|r| r.string().and_then(|_| r.array(read_partition)))?.concat())
        })
    }

    pub fn fetch(&mut self, topic: &str, offset: u64) -> Fetched {
        self.fetch_all(&[(topic, offset)]).remove(0)
    }

    /// Fetches until it has this many records.
    pub fn read(&mut self, topic: &str, mut offset: u64, count: usize) -> Vec<(u64, String)> {
        let mut all = Vec::new();
        wait_for("records", || {
            // Only an empty response is followed by a pause.
            while all.len() < count {
                let records = self.fetch(topic, offset).ok()?.0;
                offset = records.last()?.0 + 1;
                all.extend(records);
            }
            Some(())
        });
        all
    }

    pub fn list_offset(&mut self, topic: &str, time_ms: i64) -> Result<i64, i16> {
        self.send(&request(Api::ListOffsets, 1, |w| write_partition(w.i32(-1).i32(1), topic).i64(time_ms)));
        self.receive(|r| first_partition(r).and_then(|()| Ok(result(r.i16()?, (r.i64()?, r.i64()?).1))))
    }

    pub fn create(&mut self, topic: &str, policy: &str, only_validates: bool) -> Result<(), i16> {
        self.create_with(topic, ["cleanup.policy", policy], only_validates)
    }

    pub fn create_with(&mut self, topic: &str, setting: [&str; 2], only_validates: bool) -> Result<(), i16> {
        self.send(&request(Api::CreateTopics, 2, |w| {
            w.i32(1).string(topic).i32(1).i16(1).i32(0).i32(1).string(setting[0]).string(setting[1]);
            w.i32(0).i8(only_validates.into())
        }));
        self.changed()
    }

    pub fn create_divided(&mut self, topic: &str, partitions: i32) -> Result<(), i16> {
        self.send(&create_request(topic, partitions));
        self.changed()
    }

    pub fn raise(&mut self, topic: &str, partitions: i32) -> Result<(), i16> {
        self.send(&request(Api::CreatePartitions, 0, |w| {
            w.i32(1).string(topic).i32(partitions).i32(-1).i32(0).i8(0)
        }));
        self.changed()
    }

    pub fn changed(&mut self) -> Result<(), i16> {
        self.receive(|r| Ok(result((r.take(8)?, r.string()?, r.i16()?).2, ())))
    }

    pub fn delete(&mut self, topic: &str) -> Result<(), i16> {
        self.send(&request(Api::DeleteTopics, 1, |w| w.i32(1).string(topic).i32(0)));
        self.changed()
    }

    /// `operation` is Kafka's number.
    pub fn alter(&mut self, topic: &str, operation: i8, [name, value]: [&str; 2]) -> Result<(), i16> {
        self.send(&request(Api::IncrementalAlterConfigs, 0, |w| {
            w.i32(1).i8(2).string(topic).i32(1).string(name).i8(operation).string(value).i8(0)
        }));
        self.receive(|r| Ok(result((r.take(8)?, r.i16()?).1, ())))
    }

    /// Asks for metadata, and forbids creation.
    pub fn partitions(&mut self, topic: &str) -> Result<Vec<i16>, i16> {
        self.metadata(Some(&[topic.to_owned()]), false).1.remove(0).1
    }

    pub fn look_up(&mut self, topic: &str) -> Result<(), i16> {
        result(self.partitions(topic)?[0], ())
    }

    pub fn list_topics(&mut self) -> Vec<String> {
        self.metadata(None, false).1.into_iter().map(|(name, _)| name).collect()
    }

    pub fn setting(&mut self, topic: &str, name: &str) -> String {
        self.send(&request(Api::DescribeConfigs, 1, |w| {
            w.i32(1).i8(2).string(topic).i32(1).string(name).i8(0)
        }));
        self.receive(|r| {
            let _resource = (r.take(10)?, r.string()?, r.i8()?, r.string()?, r.i32()?);
            Ok((r.string()?, r.string()?).1.to_owned())
        })
    }

    /// Joins as the only member, for ten minutes.
    pub fn join(&mut self, group: &str) -> Member {
        self.send(&request(Api::JoinGroup, 0, |w| {
            w.string(group).i32(600_000).string("").string("consumer").i32(1).string("range").bytes(b"")
        }));
        let joined =
            self.receive(|r| Ok(result(r.i16()?, (r.i32()?, (r.string()?, r.string()?).1.to_owned()))));
        let (generation, id) = joined.expect("a member");
        let synced =
            self.ask(&request(Api::SyncGroup, 0, |w| w.string(group).i32(generation).string(&id).i32(0)));
        assert_eq!(synced, Ok(()));
        (generation, id)
    }

    pub fn commit(
        &mut self,
        group: &str,
        (generation, id): &Member,
        topic: &str,
        offset: i64,
    ) -> Result<(), i16> {
        self.send(&request(Api::OffsetCommit, 2, |w| {
            w.string(group).i32(*generation).string(id).i64(-1);
            write_partition(w.i32(1), topic).i64(offset).string("")
        }));
        self.receive(|r| first_partition(r).and_then(|()| Ok(result(r.i16()?, ()))))
    }

    pub fn committed(&mut self, group: &str, topic: &str) -> Result<i64, i16> {
        self.send(&request(Api::OffsetFetch, 1, |w| write_partition(w.string(group).i32(1), topic)));
        self.receive(|r| {
            first_partition(r)?;
            let offset = r.i64()?;
            let _ = r.string()?;
            let code = r.i16()?;
            Ok(result(code, offset))
        })
    }
}
