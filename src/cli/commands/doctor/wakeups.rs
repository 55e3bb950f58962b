//! Checks what delays a thread by microseconds: sleeping cores, and interrupts.
//!
//! The checks only read `/proc` and `/sys`. Their advice names the command or setting with which an operator can remove the delay.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tercet_node::host::cores::{join_cores, parse_cores};
use tercet_node::settings::{IdleStrategy, ThreadSettings};

use super::check::Check;
use super::cores::Cores;
use super::host::Host;

/// Light sleep states, such as C1 and C1E, end within this time.
const EXIT_LATENCY_US_MAX: u64 = 10;
/// A network card can have dozens of interrupts.
const INTERRUPTS_SHOWN_MAX: usize = 4;

/// A sleep state of a core. The state that takes longest to leave sorts last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SleepState {
    latency_us: u64,
    name: String,
}

/// An interrupt of a device that goes to a pinned core.
struct DeviceInterrupt {
    /// How often the interrupt has occurred, on all cores together.
    count: u64,
    text: String,
}

/// `threads` is `None` without a configuration file.
pub fn checks(host: &Host, cores: &Cores, threads: Option<&ThreadSettings>) -> Vec<Check> {
    let pinned = threads.map_or(&[][..], |threads| &threads.cores);
    let may_help = threads.is_some_and(|threads| !pinned.is_empty() && threads.idle != IdleStrategy::Spin);
    let checks = [
        check_sleep_states(host, cores, pinned),
        check_busy_poll(host, may_help),
        check_interrupts(host, pinned),
    ];
    checks.into_iter().flatten().collect()
}

/// Checks the pinned cores, or else all usable ones. Most virtual machines have no sleep states.
fn check_sleep_states(host: &Host, cores: &Cores, pinned: &[usize]) -> Option<Check> {
    let cores = if pinned.is_empty() { cores.list_used(&[]) } else { pinned.to_vec() };
    let mut has_states = false;
    let mut deep = BTreeSet::new();
    for core in cores {
        let read = |state: u32, file: &str| {
            host.read(&format!("sys/devices/system/cpu/cpu{core}/cpuidle/state{state}/{file}"))
        };
        for state in 0.. {
            let Some(latency_us) = read(state, "latency").and_then(|text| text.parse::<u64>().ok()) else {
                break;
            };
            has_states = true;
            if latency_us > EXIT_LATENCY_US_MAX && read(state, "disable").as_deref() != Some("1") {
                let name = read(state, "name").unwrap_or_else(|| format!("state{state}"));
                deep.insert(SleepState { latency_us, name });
            }
        }
    }

    let name = "deep sleep states";
    let Some(SleepState { latency_us: longest_us, .. }) = deep.last() else {
        return has_states.then(|| Check::good(name, "none enabled"));
    };
    let states: Vec<&str> = deep.iter().map(|state| state.name.as_str()).collect();
    let only = if pinned.is_empty() { String::new() } else { format!(" -c {}", join_cores(pinned)) };
    let advice = format!(
        "an idle core needs up to {longest_us} µs to wake up: disable these states with `cpupower{only} idle-set -D {}`",
        EXIT_LATENCY_US_MAX + 1
    );
    Some(Check::new(name, format!("{} enabled", states.join(", ")), Some(&advice)))
}

/// Busy polling costs CPU time, so only pinned threads get the advice. Since Linux 5.11, it applies only to a poll that may sleep.
fn check_busy_poll(host: &Host, may_help: bool) -> Option<Check> {
    let time_us: u64 = host.read("proc/sys/net/core/busy_poll")?.parse().ok()?;
    let value = if time_us == 0 { "off".to_owned() } else { format!("{time_us} µs") };
    let advice = "pinned threads sleep until the network card interrupts them: set `threads.idle = \"spin\"`, or run `sysctl -w net.core.busy_poll=50`";
    Some(Check::new("net.core.busy_poll", value, (may_help && time_us == 0).then_some(advice)))
}

/// Finds the interrupts of devices that have occurred, and that the kernel now sends to a pinned core. The busiest come first.
fn check_interrupts(host: &Host, pinned: &[usize]) -> Option<Check> {
    if pinned.is_empty() {
        return None;
    }
    let table = host.read("proc/interrupts")?;
    let mut lines = table.lines();
    let columns = lines.next()?.split_whitespace().count();
    let describe = |line: &str| {
        let mut fields = line.split_whitespace();
        // Devices have numbers. Timers and other cores have names.
        let number: u32 = fields.next()?.strip_suffix(':')?.parse().ok()?;
        let count: u64 = fields.clone().take(columns).filter_map(|count| count.parse::<u64>().ok()).sum();
        let read = |file: &str| host.read(&format!("proc/irq/{number}/{file}"));
        let cores =
            parse_cores(&read("effective_affinity_list").or_else(|| read("smp_affinity_list"))?).ok()?;
        let core = cores.0.into_iter().find(|core| pinned.contains(core))?;
        let text = format!("{number} ({}, {count} times) on core {core}", fields.last()?);
        Some(DeviceInterrupt { count, text })
    };

    let mut counted = Vec::from_iter(lines.filter_map(describe).filter(|interrupt| interrupt.count > 0));
    counted.sort_by_key(|interrupt| Reverse(interrupt.count));
    let mut found = Vec::from_iter(counted.into_iter().map(|interrupt| interrupt.text));
    let name = "interrupts on pinned cores";
    if found.is_empty() {
        return Some(Check::good(name, "none"));
    }
    if found.len() > INTERRUPTS_SHOWN_MAX {
        let more = found.drain(INTERRUPTS_SHOWN_MAX..).count();
        found.push(format!("and {more} more"));
    }
    let advice = "devices interrupt the pinned threads: stop irqbalance, and write other cores to /proc/irq/NUMBER/smp_affinity_list";
    Some(Check::new(name, found.join(", "), Some(advice)))
}

#[cfg(test)]
mod tests {
    use super::super::host::tests::host;
    use super::{Cores, check_busy_poll, check_interrupts, check_sleep_states, checks};

    #[test]
    fn only_enabled_deep_states_get_advice() {
        let (_dir, host) = host(&[
            ("sys/devices/system/cpu/online", "0-1\n"),
            ("sys/devices/system/cpu/cpu0/cpuidle/state0/latency", "10\n"),
            ("sys/devices/system/cpu/cpu0/cpuidle/state1/latency", "900\n"),
            ("sys/devices/system/cpu/cpu0/cpuidle/state1/disable", "1\n"),
            ("sys/devices/system/cpu/cpu1/cpuidle/state0/latency", "0\n"),
            ("sys/devices/system/cpu/cpu1/cpuidle/state1/latency", "133\n"),
            ("sys/devices/system/cpu/cpu1/cpuidle/state1/disable", "0\n"),
            ("sys/devices/system/cpu/cpu1/cpuidle/state1/name", "C6\n"),
        ]);
        let check = |pinned| check_sleep_states(&host, &Cores::read(&host, None), pinned).unwrap();
        assert_eq!(check(&[]).value, "C6 enabled");
        assert!(check(&[]).advice.unwrap().contains("up to 133 µs"));
        assert!(check(&[0, 1]).advice.unwrap().ends_with("`cpupower -c 0,1 idle-set -D 11`"));
        assert_eq!(check(&[0]).advice, None);
    }

    #[test]
    fn busy_polling_is_advised_only_where_it_helps() {
        let has_advice = |text, may_help| {
            let (_dir, host) = host(&[("proc/sys/net/core/busy_poll", text)]);
            check_busy_poll(&host, may_help).unwrap().advice.is_some()
        };
        assert_eq!(
            [has_advice("0\n", true), has_advice("0\n", false), has_advice("50\n", true)],
            [true, false, false]
        );
    }

    #[test]
    fn interrupts_on_pinned_cores_are_named() {
        let table = "       CPU0  CPU1  CPU2\n\
                      24:      0   900     0  PCI-MSI 1-edge  eth0-rx\n\
                      25:     70     0     5  PCI-MSI 2-edge  moved\n\
                      26:      0     0     0  PCI-MSI 3-edge  unused\n\
                      27:   3000     0     0  IO-APIC 4-edge  ttyS0\n\
                     LOC:    999   999   999  Local timer interrupts\n";
        let (_dir, host) = host(&[
            ("proc/interrupts", table),
            ("proc/irq/24/effective_affinity_list", "1\n"),
            ("proc/irq/24/smp_affinity_list", "0-2\n"),
            ("proc/irq/25/effective_affinity_list", "0\n"),
            ("proc/irq/26/effective_affinity_list", "2\n"),
            ("proc/irq/27/smp_affinity_list", "0-1\n"),
        ]);
        let found = check_interrupts(&host, &[1, 2]).unwrap();
        assert_eq!(found.value, "27 (ttyS0, 3000 times) on core 1, 24 (eth0-rx, 900 times) on core 1");
        assert!(found.advice.is_some());
        assert_eq!(check_interrupts(&host, &[2]).unwrap().advice, None);
        assert_eq!(check_interrupts(&host, &[]), None);
    }

    #[test]
    fn missing_and_strange_files_give_no_check() {
        let (_dir, host) =
            host(&[("sys/devices/system/cpu/online", "0-3"), ("proc/sys/net/core/busy_poll", "?")]);
        assert_eq!(checks(&host, &Cores::read(&host, None), None), []);
        assert_eq!(check_interrupts(&host, &[0]), None);
    }
}
