//! The processes of a container, also in cgroups that it has created itself.

use std::os::fd::OwnedFd;

use rustix::fs::{Dir, FileType};

use super::{Cgroup, open_dir, read_file};

/// Maximum number of cgroups in which processes are searched.
const CGROUPS_MAX: usize = 1000;

impl Cgroup {
    /// PIDs of all processes, ascending.
    pub(crate) fn all_pids(&self) -> Vec<i32> {
        let mut pids: Vec<i32> = self.descendants().flat_map(|(_, pids)| pids).collect();
        pids.sort_unstable();
        pids
    }

    /// The cgroup of the container that contains a process.
    pub(crate) fn containing(&self, pid: i32) -> Option<OwnedFd> {
        let found = self.descendants().find(|(_, pids)| pids.contains(&pid));
        found.map(|(dir, _)| dir)
    }

    /// This cgroup and its descendants, breadth first, each with its PIDs.
    fn descendants(&self) -> impl Iterator<Item = (OwnedFd, Vec<i32>)> {
        let mut paths = vec![String::from(".")];
        let mut next_index = 0;
        std::iter::from_fn(move || {
            // Each hierarchy contains all processes, so searching one is sufficient.
            let top_dir = self.dirs.first()?;
            loop {
                let path = paths.get(next_index)?.clone();
                next_index += 1;
                // The container can remove a nested cgroup at any time.
                let Ok(dir) = open_dir(&top_dir.fd, &path) else { continue };
                // A directory or an entry that cannot be read is skipped.
                let entries = Dir::read_from(&dir).into_iter().flatten().filter_map(Result::ok);
                for entry in entries.filter(|entry| entry.file_type() == FileType::Directory) {
                    let name = entry.file_name().to_string_lossy();
                    if paths.len() < CGROUPS_MAX && !matches!(&*name, "." | "..") {
                        paths.push(format!("{path}/{name}"));
                    }
                }
                let processes = read_file(&dir, "cgroup.procs").unwrap_or_default();
                let pids = processes.lines().filter_map(|pid| pid.parse().ok());
                return Some((dir, pids.collect()));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::CgroupDir;
    use super::super::hierarchy::Version;
    use super::*;

    #[test]
    fn processes_of_nested_cgroups_are_found() {
        let top = tempfile::tempdir().unwrap();
        for (path, processes) in [(".", "7\n3\n"), ("a", ""), ("a/b", "5\n"), ("c", "1\n")] {
            let dir = top.path().join(path);
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join("cgroup.procs"), processes).unwrap();
        }
        let cgroup = Cgroup {
            version: Version::V2,
            dirs: vec![CgroupDir {
                controllers: vec![],
                name: String::new(),
                fd: std::fs::File::open(&top).unwrap().into(),
            }],
        };
        assert_eq!(cgroup.all_pids(), [1, 3, 5, 7]);
        let inner = cgroup.containing(5).unwrap();
        assert_eq!(read_file(inner, "cgroup.procs").unwrap(), "5\n");
        assert!(cgroup.containing(4).is_none());
    }
}
