//! Reads the memory limit of this process's control group (cgroup), version 1 or 2.
//!
//! CPU limits need no code here: `std::thread::available_parallelism` applies them.

use std::path::{Path, PathBuf};

/// Version 1 shows "no limit" as a number near `i64::MAX`, which depends on the page size.
const UNLIMITED_FROM: u64 = 1 << 60;

/// The lowest memory limit of this process's cgroup and its visible ancestors, in bytes. `None` if there is
/// no limit, or the system has no cgroups.
#[allow(clippy::disallowed_methods)] // start-up only, never simulated
pub(crate) fn memory_limit() -> Option<u64> {
    lowest_limit(|path| std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read("/proc/self/cgroup".as_ref())?;
    let mounts = read("/proc/self/mountinfo".as_ref())?;
    let files = mounts.lines().filter_map(|mount| limit_files(mount, &groups)).flatten();
    // Version 2 shows "no limit" as `max`, which does not parse.
    let limits = files.filter_map(|file| read(&file)?.trim().parse().ok());
    limits.filter(|bytes| *bytes < UNLIMITED_FROM).min()
}

/// The files that limit this process's memory under one line of `/proc/self/mountinfo`. `None` unless the line
/// is a cgroup hierarchy with the memory controller.
fn limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (place, file_system) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let root = place.next()?;
    let mount_point = Path::new(place.next()?);
    let (controller, names): (_, &[&str]) = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"]),
        ["cgroup", _, options, ..] if options.split(',').any(|option| option == "memory") => {
            ("memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })?;
    // A container without a cgroup namespace sees its group's full path, but only that group is mounted.
    let below_mount = Path::new(group).strip_prefix(root).ok()?;
    let dirs = below_mount.ancestors().map(|group| mount_point.join(group));
    Some(dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
    const V1: &str = "37 36 0:33 /docker/ab /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /docker/ab /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        lowest_limit(|path| match path.to_str()? {
            "/proc/self/cgroup" => Some(groups.to_owned()),
            "/proc/self/mountinfo" => Some(mounts.to_owned()),
            _ => {
                let is_it = |(name, _): &&(&str, &str)| Path::new("/sys/fs/cgroup").join(name) == path;
                files.iter().find(is_it).map(|(_, text)| format!("{text}\n"))
            }
        })
    }

    #[test]
    fn version_2_takes_the_lowest_limit_of_the_group_and_its_ancestors() {
        assert_eq!(limit("0::/", V2, &[("memory.max", "4096")]), Some(4096));
        assert_eq!(limit("0::/", V2, &[("memory.max", "max"), ("memory.high", "max")]), None);
        let files = [("a/b/memory.max", "max"), ("a/memory.max", "900"), ("other/memory.max", "1")];
        assert_eq!(limit("0::/a/b", V2, &files), Some(900));
        assert_eq!(limit("0::/a/b", V2, &[files[1], ("a/b/memory.high", "800")]), Some(800));
    }

    #[test]
    fn version_1_finds_the_memory_hierarchy_of_a_container() {
        let groups = "4:memory:/docker/ab\n1:cpu:/docker/ab\n0::/";
        assert_eq!(limit(groups, V1, &[("memory/memory.limit_in_bytes", "4096")]), Some(4096));
        assert_eq!(limit(groups, V1, &[("memory/memory.limit_in_bytes", "9223372036854771712")]), None);
        assert_eq!(limit("4:memory:/elsewhere", V1, &[("memory/memory.limit_in_bytes", "4096")]), None);
        assert_eq!(lowest_limit(|_| None), None, "no cgroups");
    }

    #[test]
    fn truncated_files_give_the_limit_or_none() {
        let groups = "4:memory:/docker/ab\n0::/";
        let mut rng = Rng::seeded(1);
        let mut cut = |text: &'static str| {
            let from = rng.below(text.len() as u64) as usize;
            &text[from..=from + rng.below((text.len() - from) as u64) as usize]
        };
        for _ in 0..5000 {
            let found = limit(cut(groups), cut(V1), &[("memory/memory.limit_in_bytes", "4096")]);
            assert!(matches!(found, None | Some(4096)), "{found:?}");
        }
    }
}
