//! Finds how much memory this process may use.

use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns the machine's memory in bytes, or the container's limit if that is lower.
#[must_use]
pub fn machine_memory() -> u64 {
    try_machine_memory().unwrap_or_else(|_| super::physical_len())
}

/// Like [`machine_memory`], but fails if a limit may have been missed, as when the process is out
/// of file descriptors.
pub(super) fn try_machine_memory() -> io::Result<u64> {
    Ok(limits(Path::new("/"))?.into_iter().fold(super::physical_len(), u64::min))
}

/// Returns the limits in bytes that `/proc` and `/sys` below `root` report: those of the process's
/// cgroup and its ancestors (cgroups(7), versions 1 and 2), and the size of the machine.
///
/// A container cannot see the groups above its own. Version 1 still reports their limit, such as
/// that of a task in Amazon ECS, and LXC shows it as the size of the machine, but not to `sysconf`.
fn limits(root: &Path) -> io::Result<Vec<u64>> {
    let mut limits = Vec::new();
    let kibibytes = number_after("MemTotal:", &root.join("proc/meminfo"))?;
    limits.extend(kibibytes.map(|it| it.saturating_mul(1024)));
    // The roots count even if `/proc` is not mounted.
    for line in read(&root.join("proc/self/cgroup"))?.lines().chain(["0::/", "1:memory:/"]) {
        let [_, controllers, path] = Vec::from_iter(line.splitn(3, ':'))[..] else { continue };
        let (mount, file) = match controllers {
            "" => (root.join("sys/fs/cgroup"), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("sys/fs/cgroup/memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        // A container may have its own group mounted at the root, where the listed path does not
        // exist. The root is an ancestor of that path, so its limit still counts.
        let group = mount.join(path.trim_start_matches('/'));
        for group in group.ancestors().take_while(|group| group.starts_with(&mount)) {
            limits.extend(number_after("", &group.join(file))?);
        }
    }
    let stat = root.join("sys/fs/cgroup/memory/memory.stat");
    limits.extend(number_after("hierarchical_memory_limit ", &stat)?);
    Ok(limits)
}

/// Returns the number that follows `label` on a line of the file. An unlimited group of version 2
/// has "max" instead.
fn number_after(label: &str, path: &Path) -> io::Result<Option<u64>> {
    let number = |line: &str| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok();
    Ok(read(path)?.lines().find_map(number))
}

/// A file that this process never gets to see counts as empty.
fn read(path: &Path) -> io::Result<String> {
    match std::fs::read_to_string(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(String::new())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use ringhold_testkit::Folder;

    use super::limits;

    const UNLIMITED: &str = "9223372036854771712";

    fn lowest(files: &[(&str, &str)]) -> Option<u64> {
        let root = Folder::default();
        for (name, text) in files {
            let name =
                if name.starts_with("proc") { name } else { &*format!("sys/fs/cgroup/{name}") };
            std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            root.write(name, format!("{text}\n"));
        }
        limits(&root).unwrap().into_iter().min()
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_applies() {
        for (groups, limit) in [
            ("0::/system.slice/free.service", Some(500)),
            ("0::/system.slice/small.service", Some(200)),
            ("5:cpu:/system.slice\n4:hugetlb,memory:/pods/a\n0::/", Some(300)),
            ("0::/user.slice", None),
            ("", None),
        ] {
            let files = [
                ("proc/self/cgroup", groups),
                ("system.slice/memory.max", "500"),
                ("system.slice/free.service/memory.max", "max"),
                ("system.slice/small.service/memory.max", "200"),
                ("memory/pods/memory.limit_in_bytes", "300"),
                ("memory/pods/a/memory.limit_in_bytes", UNLIMITED),
            ];
            assert_eq!(lowest(&files), limit, "{groups}");
        }
        let groups = ("proc/self/cgroup", "4:memory:/docker/not-mounted");
        assert_eq!(lowest(&[groups, ("memory/memory.limit_in_bytes", "100")]), Some(100));
    }

    #[test]
    fn limit_of_a_hidden_parent_applies() {
        let stat = ("memory/memory.stat", "rss 0\nhierarchical_memory_limit 700");
        assert_eq!(lowest(&[("memory/memory.limit_in_bytes", UNLIMITED), stat]), Some(700));
        let meminfo = ("proc/meminfo", "MemTotal:       3 kB\nMemFree:        1 kB");
        assert_eq!(lowest(&[("memory.max", "max"), meminfo]), Some(3072));
    }

    #[test]
    fn failed_read_does_not_pass_for_no_limit() {
        let root = Folder::default();
        std::fs::create_dir_all(root.join("sys/fs/cgroup/memory.max")).unwrap();
        assert!(limits(&root).is_err());
    }
}
