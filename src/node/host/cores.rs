//! Divides the cores of this machine between local nodes and the *load*: the clients of a benchmark such as `tercet bench`.
//!
//! A spinning thread needs a core of its own, and a load on a node's core would distort the measurement. So this file sets the CPU
//! affinity of the calling thread, and of the node processes.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::processes::own_cores;
use crate::settings::parse_core_range;

/// Different cores, in the order in which the user named them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreList(pub Vec<usize>);

/// Reads a list in the format of `taskset` and the kernel, for example `0,2-5`.
pub fn parse_cores(text: &str) -> Result<CoreList, String> {
    let mut cores = Vec::new();
    for part in text.split(',') {
        for core in parse_core_range(part).ok_or("use a list of cores such as 0,2-5")? {
            if cores.contains(&core) {
                return Err(format!("core {core} is listed twice; use each core once"));
            }
            cores.push(core);
        }
    }
    Ok(CoreList(cores))
}

/// The list with commas, for example `2,3,4`.
pub fn join_cores(cores: &[usize]) -> String {
    cores.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

#[derive(Debug, thiserror::Error)]
pub enum CoresError {
    #[error("--node-cores contains core {0}, which this process can't use; name other cores")]
    Unusable(usize),
    #[error("--node-cores leaves no core for the load; name fewer cores")]
    NoneLeft,
    #[error(
        "not enough cores to spin: the nodes need {needed}, but --node-cores has {found}; name more cores, or use fewer --nodes"
    )]
    ListTooShort { needed: usize, found: usize },
    #[error(
        "not enough cores to spin: the nodes need {needed} and the load needs 1, but this process has {found}; use fewer \
         --nodes, or omit --spin"
    )]
    MachineTooSmall { needed: usize, found: usize },
    #[error("cannot choose the cores of this process: {0}")]
    System(#[from] io::Error),
}

/// The cores of each node, and those of the load.
#[derive(PartialEq, Eq, Debug)]
pub struct Division {
    pub nodes: Vec<Vec<usize>>,
    pub load: Vec<usize>,
}

impl Division {
    /// Divides `wanted` among the nodes, or else all cores but one. Each node has `spinning` threads that need a core each.
    ///
    /// Then moves this thread to the cores of the load. Threads that start later inherit them.
    pub fn claim(wanted: Option<&CoreList>, nodes: usize, spinning: usize) -> Result<Self, CoresError> {
        let wanted = wanted.map(|list| &list.0[..]);
        check_usable(wanted.unwrap_or_default())?;
        let division = Self::new(&own_cores(), wanted, nodes, spinning)?;
        sched_setaffinity(None, &to_set(&division.load)).map_err(io::Error::from)?;
        Ok(division)
    }

    fn new(
        own: &[usize],
        wanted: Option<&[usize]>,
        nodes: usize,
        spinning: usize,
    ) -> Result<Self, CoresError> {
        let all = wanted.unwrap_or(&own[..own.len().saturating_sub(1)]);
        let needed = (nodes * spinning).max(1);
        if all.len() < needed {
            return Err(match wanted {
                Some(_) => CoresError::ListTooShort { needed, found: all.len() },
                None => CoresError::MachineTooSmall { needed, found: own.len() },
            });
        }
        let load: Vec<usize> = own.iter().copied().filter(|core| !all.contains(core)).collect();
        if load.is_empty() {
            return Err(CoresError::NoneLeft);
        }
        // With more nodes than cores, neighbours share a core.
        let share = |node: usize| {
            let first = node * all.len() / nodes;
            all[first..((node + 1) * all.len() / nodes).max(first + 1)].to_vec()
        };
        Ok(Self { nodes: (0..nodes).map(share).collect(), load })
    }
}

/// Moves this thread to each core in turn, and then restores its affinity. Reading the affinity is not enough, because it lacks the
/// isolated cores that the process may use.
fn check_usable(cores: &[usize]) -> Result<(), CoresError> {
    let own = sched_getaffinity(None).map_err(io::Error::from)?;
    let unusable = cores.iter().find(|core| sched_setaffinity(None, &to_set(&[**core])).is_err());
    sched_setaffinity(None, &own).map_err(io::Error::from)?;
    unusable.map_or(Ok(()), |core| Err(CoresError::Unusable(*core)))
}

fn to_set(cores: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    cores.iter().filter(|core| **core < CpuSet::MAX_CPU).for_each(|core| set.set(*core));
    set
}

/// Keeps all threads of the command on these cores. An empty list changes nothing.
pub fn confine(command: &mut Command, cores: &[usize]) {
    if cores.is_empty() {
        return;
    }
    let set = to_set(cores);
    // SAFETY: between `fork` and `exec`, the closure makes one system call. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(move || Ok(sched_setaffinity(None, &set)?)) };
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::{CoresError, Division, parse_cores};

    #[test]
    fn lists_have_cores_and_ranges() {
        assert_eq!(parse_cores("7,2-4, 0").unwrap().0, [7, 2, 3, 4, 0]);
        for bad in ["", "a", "1,", "3-2", "-1", "1-2-3", "0-99999999999", "1,0-2"] {
            assert!(parse_cores(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn cores_are_divided_in_order() {
        let own = [0, 1, 2, 3, 4, 5, 6];
        let divide = |wanted, nodes, spinning| Division::new(&own, wanted, nodes, spinning).unwrap();
        let chosen = divide(None, 3, 2);
        assert_eq!((chosen.nodes, chosen.load), (vec![vec![0, 1], vec![2, 3], vec![4, 5]], vec![6]));
        let given = divide(Some(&[9, 1, 2, 3]), 3, 1);
        assert_eq!((given.nodes, given.load), (vec![vec![9], vec![1], vec![2, 3]], vec![0, 4, 5, 6]));
        assert_eq!(divide(Some(&[4, 5]), 3, 0).nodes, [[4], [4], [5]], "sleeping nodes can share a core");
    }

    #[test]
    fn each_spinning_thread_needs_a_core() {
        let refuse = |own, wanted, nodes, spinning| Division::new(own, wanted, nodes, spinning).unwrap_err();
        assert_matches!(refuse(&[0, 1, 2], None, 3, 1), CoresError::MachineTooSmall { needed: 3, found: 3 });
        assert_matches!(refuse(&[0], None, 1, 0), CoresError::MachineTooSmall { needed: 1, found: 1 });
        assert_matches!(refuse(&[0, 1], Some(&[0]), 1, 4), CoresError::ListTooShort { needed: 4, found: 1 });
        assert_matches!(refuse(&[0, 1], Some(&[0, 1]), 1, 1), CoresError::NoneLeft);
    }
}
