//! The faults, and how each is injected and ended.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tercet::host::ports::free_addresses;
use tercet::log::layout::ENTRIES_POSITION;
use tercet::protocol::client::IdsChange;
use tercet::settings::SecuritySettings;
use tercet::{Cluster as Client, Event, Reject, StartAt, Subscriber};

use super::Lab;
use crate::harness::cluster::TIMEOUT;
use crate::harness::error::{LabError, LabResult};
use crate::harness::proxy::Traffic;

/// Creates a certificate that has expired at once, in a directory with a CA.
const ISSUE_EXPIRED: &str = r#"
openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab -keyout key.pem -out request.pem &&
echo "subjectAltName = DNS:node-$1.tercet.internal, DNS:node.tercet.internal" > extensions &&
openssl x509 -req -in request.pem -extfile extensions -days 0 -CA ca.pem -CAkey ca-key.pem -CAcreateserial -out cert.pem
"#;
const CLIENTS_MAX: u32 = 20;
const CONSUMER: &str = "mailer";

/// Ends a fault.
pub type Heal = Box<dyn FnOnce(&mut Lab) -> LabResult<()>>;

pub struct Fault {
    pub name: &'static str,
    /// What `tercet status` must say. Empty: the fault is over too soon, or hides the status.
    pub note: &'static str,
    pub playbook: &'static str,
    /// The alerts that must fire.
    pub alerts: &'static [&'static str],
    /// `None` if the machine can't inject it.
    pub inject: fn(&mut Lab) -> LabResult<Option<Heal>>,
    /// What the machine needs for it.
    pub needs: &'static str,
}

const fn fault(
    name: &'static str,
    (note, playbook, alerts): (&'static str, &'static str, &'static [&'static str]),
    inject: fn(&mut Lab) -> LabResult<Option<Heal>>,
) -> Fault {
    Fault { name, note, playbook, alerts, inject, needs: "" }
}

/// A node that allows plaintext still has clients, and reaches the other nodes, which have no certificates.
fn expire_certificate(lab: &mut Lab, allows_plaintext: bool) -> LabResult<Option<Heal>> {
    let victim = lab.victim();
    let dir = lab.victim().data_dir.with_extension("certificates");
    victim.create_certificates(&dir)?;
    let id = lab.victim.to_string();
    let issued = Command::new("sh").args(["-c", ISSUE_EXPIRED, "sh", &id]).current_dir(&dir).output()?;
    if !issued.status.success() {
        fs::remove_dir_all(dir)?;
        return Ok(None);
    }
    victim.change_settings(|settings| {
        let security = &mut settings.security;
        security.tls_cert = Some(dir.join("cert.pem"));
        security.tls_key = Some(dir.join("key.pem"));
        security.tls_ca = Some(dir.join("ca.pem"));
        security.allow_plaintext = allows_plaintext;
    })?;
    lab.restart_victim()?;
    heal(move |lab| {
        lab.victim().change_settings(|settings| settings.security = SecuritySettings::default())?;
        lab.restart_victim()?;
        Ok(fs::remove_dir_all(dir)?)
    })
}

pub const FAULTS: &[Fault] = &[
    fault("slow disk", ("slow disk", "a-node-is-slow.md", &["TercetSlowDisk"]), |lab| {
        lab.cluster.delay_syncs(lab.victim, Duration::from_millis(150))?;
        heal(|lab| lab.cluster.delay_syncs(lab.victim, Duration::ZERO))
    }),
    fault(
        "hanging disk",
        ("the disk finishes no writes", "disk-failing.md", &["TercetFollowerBehind"]),
        |lab| {
            lab.cluster.delay_syncs(lab.victim, Duration::from_secs(5))?;
            heal(|lab| lab.cluster.delay_syncs(lab.victim, Duration::ZERO))
        },
    ),
    fault("dead peer", ("Connection refused", "a-node-died.md", &["TercetNodeDown"]), |lab| {
        lab.cluster.kill(lab.victim)?;
        heal(|lab| lab.cluster.restart(lab.victim))
    }),
    fault(
        "wrong peer address",
        ("no connection to node", "nodes-cannot-connect.md", &["TercetNodesCannotConnect"]),
        |lab| {
            let other = lab.cluster.others(lab.victim)[0];
            let before = fs::read(&lab.victim().config)?;
            lab.victim().change_settings(|settings| {
                let node = settings.nodes.iter_mut().find(|node| node.id.0 == other);
                // Nobody listens there.
                node.expect("a listed node").peer = "127.0.0.1:1".parse().expect("an address");
            })?;
            lab.restart_victim()?;
            heal(move |lab| {
                fs::write(&lab.victim().config, before)?;
                lab.restart_victim()
            })
        },
    ),
    fault(
        "cut link",
        ("no connection to node", "nodes-cannot-connect.md", &["TercetNodesCannotConnect"]),
        |lab| {
            let other = lab.cluster.others(lab.victim)[0];
            lab.cluster.network()?.set_pair(lab.victim, other, Traffic::Cut)?;
            heal(|lab| Ok(lab.cluster.network()?.heal()?))
        },
    ),
    fault(
        "lost standby",
        ("no connection to standby node 4", "second-site.md", &["TercetStandbyBehind"]),
        |lab| {
            // Nobody listens there, so the call ends with an error after it has added the node.
            let [client, peer] = [0, 1].map(|_| free_addresses(1).map(|found| found[0].to_string()));
            let _ = lab.cluster.client()?.with_timeout(Duration::from_secs(1)).add_standby(
                4,
                &client?,
                &peer?,
                |_| (),
            );
            heal(|lab| Ok(lab.cluster.client()?.remove_member(4).map(drop)?))
        },
    ),
    fault("full ids", ("of their space", "ids-are-full.md", &["TercetIdsAlmostFull"]), |lab| {
        let client = lab.cluster.client()?;
        client.change_ids(IdsChange::SetRule { pattern: "payments", age_ns: 1 << 50, reserve: 1 })?;
        client
            .anonymous_publisher()?
            .publish(Event::new("payments", "").with_attributes(&[("tercet.id", b"lab/1")]))?;
        heal(move |_| Ok(client.change_ids(IdsChange::RemoveRule { pattern: "payments" })?))
    }),
    fault("frozen follower", ("no answer", "a-node-died.md", &["TercetNodeDown"]), |lab| {
        lab.victim().freeze();
        heal(|lab| {
            lab.victim().resume();
            Ok(())
        })
    }),
    Fault {
        needs: "the Debian package faketime",
        ..fault("wrong clock", ("ahead", "wrong-clock.md", &["TercetWrongClock"]), |lab| {
            let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH);
            if !Path::new(&library).exists() {
                return Ok(None);
            }
            let preload = format!("LD_PRELOAD={library}");
            let words = ["env", &preload, "FAKETIME=+5s", "FAKETIME_DONT_FAKE_MONOTONIC=1"];
            lab.cluster.node_mut(lab.victim).set_prefix(&words);
            lab.restart_victim()?;
            heal(|lab| {
                lab.cluster.node_mut(lab.victim).set_prefix(&[]);
                lab.restart_victim()
            })
        })
    },
    Fault {
        needs: "the program openssl",
        ..fault(
            "expired certificate",
            ("its certificate has expired", "certificates.md", &["TercetCertificateExpires"]),
            |lab| expire_certificate(lab, true),
        )
    },
    // The lab has no certificate, so it gets no status from this node.
    Fault {
        needs: "the program openssl",
        ..fault("refused clients", ("", "", &["TercetNodeRefusesClients"]), |lab| {
            expire_certificate(lab, false)
        })
    },
    fault("client flood", ("it accepts no more", "too-many-clients.md", &["TercetTooManyClients"]), |lab| {
        lab.victim().change_settings(|settings| settings.limits.connections_max = CLIENTS_MAX)?;
        lab.restart_victim()?;
        let server = Client::at(&[lab.victim().direct])?.with_timeout(Duration::from_secs(1));
        // Others are connected too, so the last ones are refused.
        let connect = |_| server.subscribe(StartAt::Latest, "").ok();
        let clients: Vec<Subscriber> = (0..CLIENTS_MAX).map_while(connect).collect();
        heal(move |lab| {
            drop(clients);
            lab.victim().change_settings(|settings| settings.limits.connections_max = 1024)?;
            lab.restart_victim()
        })
    }),
    fault("damaged file", ("has repaired", "corruption-reported.md", &["TercetDamagedData"]), |lab| {
        lab.cluster.terminate(lab.victim)?;
        damage_first_entry(&lab.victim().data_dir)?;
        lab.cluster.restart(lab.victim)?;
        // The node checks old entries only when somebody reads them.
        let server = Client::at(&[lab.victim().direct])?.with_timeout(TIMEOUT);
        if let Ok(mut all) = server.subscribe(StartAt::Earliest, "") {
            let _ = all.next(Duration::from_secs(1));
        }
        heal(|_| Ok(()))
    }),
    Fault {
        needs: "root",
        ..fault("full disk", ("full", "disk-full.md", &["TercetDiskAlmostFull"]), |lab| {
            let dir = lab.victim().data_dir.clone();
            if !lab.cluster.has_own_disks() {
                return Ok(None);
            }
            let ballast = dir.join("ballast");
            let mut file = File::create(&ballast)?;
            let piece = vec![1; 64 << 10];
            while file.write_all(&piece).is_ok() {}
            heal(move |_| Ok(fs::remove_file(ballast)?))
        })
    },
    fault("different retention", ("log.retention_bytes is 1GiB here", "disk-full.md", &[]), |lab| {
        lab.victim().change_settings(|settings| settings.log.retention_bytes = Some(1 << 30))?;
        lab.restart_victim()?;
        heal(|lab| {
            lab.victim().change_settings(|settings| settings.log.retention_bytes = None)?;
            lab.restart_victim()
        })
    }),
    fault("late consumer", ("", "", &["TercetConsumerBehind"]), |lab| {
        // It has read nothing, and the log is older.
        drop(lab.cluster.client()?.consumer(CONSUMER, StartAt::Earliest, "")?);
        heal(delete_consumer)
    }),
    fault(
        "failing consumer",
        ("consumers that fail at an event again and again", "dead-letters.md", &["TercetConsumerFailing"]),
        |lab| {
            let mut consumer = lab.cluster.client()?.consumer(CONSUMER, StartAt::Earliest, "")?;
            let waker = consumer.waker();
            let program = std::thread::spawn(move || consumer.run(|_, _| Err("injected".into())));
            heal(move |lab| {
                waker.wake()?;
                program.join().map_err(|_| LabError::Failed("the consumer panicked".to_owned()))??;
                delete_consumer(lab)
            })
        },
    ),
    fault(
        "dead letter",
        ("dead letters since the nodes were started", "dead-letters.md", &["TercetDeadLetters"]),
        |lab| {
            let mut consumer = lab.cluster.client()?.consumer(CONSUMER, StartAt::Earliest, "")?;
            let waker = consumer.waker();
            consumer.run(|_, _| {
                waker.wake()?;
                Err(Reject::new("injected").into())
            })?;
            heal(delete_consumer)
        },
    ),
    fault(
        "stopped consumer",
        ("consumers whose unread events were deleted", "dead-letters.md", &["TercetConsumerStopped"]),
        |lab| {
            drop(lab.cluster.client()?.consumer(CONSUMER, StartAt::Earliest, "")?);
            set_retention_age(lab, Some(1_000_000_000))?;
            heal(|lab| {
                set_retention_age(lab, None)?;
                delete_consumer(lab)
            })
        },
    ),
    fault("repeated elections", ("", "", &["TercetLeaderChanges"]), |lab| {
        for _ in 0..10 {
            let (leader, _) = lab.cluster.leader(TIMEOUT)?;
            lab.cluster.client()?.transfer_leadership(lab.cluster.others(leader)[0])?;
        }
        heal(|_| Ok(()))
    }),
    fault("lost quorum", ("no leader", "no-leader.md", &["TercetNoLeader", "TercetNodeNotReady"]), |lab| {
        let others = lab.cluster.others(lab.victim);
        others.iter().try_for_each(|id| lab.cluster.kill(*id))?;
        heal(move |lab| others.iter().try_for_each(|id| lab.cluster.restart(*id)))
    }),
];

fn heal(end: impl FnOnce(&mut Lab) -> LabResult<()> + 'static) -> LabResult<Option<Heal>> {
    Ok(Some(Box::new(end)))
}

fn delete_consumer(lab: &mut Lab) -> LabResult<()> {
    lab.cluster.client()?.delete_consumer(CONSUMER)?;
    Ok(())
}

/// The cluster uses the largest value of all nodes.
fn set_retention_age(lab: &mut Lab, age_ns: Option<u64>) -> LabResult<()> {
    for id in lab.cluster.ids() {
        lab.cluster.node(id).change_settings(|settings| settings.log.retention_age_ns = age_ns)?;
        lab.cluster.terminate(id)?;
        lab.cluster.restart(id)?;
        lab.cluster.wait_caught_up(TIMEOUT)?;
    }
    Ok(())
}

/// Flips a bit in the first entry of the first segment.
fn damage_first_entry(data_dir: &Path) -> LabResult<()> {
    let mut segments: Vec<_> =
        fs::read_dir(data_dir.join("group-0"))?.filter_map(|entry| entry.ok()).collect();
    segments.retain(|entry| entry.file_name().to_string_lossy().starts_with("seg-"));
    segments.sort_by_key(fs::DirEntry::file_name);
    let first = segments.first().ok_or_else(|| LabError::Failed("the node has no log".to_owned()))?;
    let file = File::options().read(true).write(true).open(first.path())?;
    let mut byte = [0];
    let position = ENTRIES_POSITION + 100;
    file.read_exact_at(&mut byte, position)?;
    file.write_all_at(&[byte[0] ^ 4], position)?;
    Ok(file.sync_all()?)
}
