//! Finds how much memory this process may use.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the machine's memory in bytes, or the cgroup limit if that is lower.
#[must_use]
pub fn machine_memory() -> u64 {
    let machine = super::physical_len();
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(Path::new("/sys/fs/cgroup"), &groups).map_or(machine, |limit| limit.min(machine))
}

/// Returns the lowest memory limit of the process's cgroup and its ancestors, in bytes (cgroups(7),
/// versions 1 and 2). `groups` is the text of `/proc/self/cgroup`.
///
/// A container may have its own group mounted at the root, where the listed path does not exist.
/// The root is an ancestor of that path, so its limit still counts.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let limit_of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let group = root.join(path.trim_start_matches('/'));
        let groups = group.ancestors().take_while(|group| group.starts_with(&root));
        // An unlimited group of version 2 contains "max", which does not parse.
        groups.filter_map(|group| read_to_string(group.join(file)).ok()?.trim().parse().ok()).min()
    };
    // The roots count even if `/proc` is not mounted.
    groups.lines().chain(["0::/", "1:memory:/"]).filter_map(limit_of_line).min()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::cgroup_limit;

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_applies() {
        let mount = std::env::temp_dir().join(format!("ringhold-cgroup-{}", std::process::id()));
        let write = |file: &str, limit: &str| {
            let path = mount.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        };
        write("system.slice/memory.max", "500");
        write("system.slice/free.service/memory.max", "max");
        write("system.slice/small.service/memory.max", "200");
        write("memory/pods/memory.limit_in_bytes", "300");
        write("memory/pods/a/memory.limit_in_bytes", "9223372036854771712");
        for (groups, limit) in [
            ("0::/system.slice/free.service\n", Some(500)),
            ("0::/system.slice/small.service\n", Some(200)),
            ("5:cpu:/system.slice\n4:hugetlb,memory:/pods/a\n0::/\n", Some(300)),
            ("0::/user.slice\n", None),
            ("", None),
        ] {
            assert_eq!(cgroup_limit(&mount, groups), limit, "{groups}");
        }
        write("memory/memory.limit_in_bytes", "100");
        assert_eq!(cgroup_limit(&mount, "4:memory:/docker/not-mounted\n"), Some(100));
        fs::remove_dir_all(mount).unwrap();
    }
}
