//! The behaviour that the real and the simulated machine share.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::ErrorKind;
use std::path::Path;

use super::simulated::SimulatedEnvironment;
use super::{Environment, OpenMode, RealEnvironment};

/// Runs a test twice, each time in an empty directory: on the real machine and on a simulated one.
fn on_both(test: impl Fn(&dyn Environment, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    test(&RealEnvironment::new(), dir.path());
    test(&SimulatedEnvironment::new(1), Path::new("/"));
}

#[test]
fn open_modes_treat_existing_and_missing_files_as_documented() {
    on_both(|environment, dir| {
        let open = |name, mode| environment.open_file(&dir.join(name), mode);
        let kind_of = |name, mode| open(name, mode).unwrap_err().kind();
        assert_eq!(kind_of("a", OpenMode::Read), ErrorKind::NotFound);
        assert_eq!(kind_of("a", OpenMode::ReadWrite), ErrorKind::NotFound);
        assert_eq!(kind_of("missing/a", OpenMode::CreateNew), ErrorKind::NotFound);
        open("a", OpenMode::CreateNew).unwrap().write_all_at(b"a", 0).unwrap();
        assert_eq!(kind_of("a", OpenMode::CreateNew), ErrorKind::AlreadyExists);
        assert_eq!(open("a", OpenMode::ReadWrite).unwrap().len_bytes().unwrap(), 1);
        let read_only = open("a", OpenMode::Read).unwrap();
        assert!(read_only.write_all_at(b"b", 0).is_err());
        assert!(read_only.set_len(0).is_err());
        assert_eq!(open("a", OpenMode::CreateEmpty).unwrap().len_bytes().unwrap(), 0);
    });
}

#[test]
fn directories_are_created_with_their_parents_and_excluded_from_sorted_listings() {
    on_both(|environment, dir| {
        let (parent, nested) = (dir.join("a/b"), dir.join("a/b/c"));
        environment.create_dir_all(&nested).unwrap();
        for name in ["3", "1", "2"] {
            environment.open_file(&parent.join(name), OpenMode::CreateNew).unwrap();
            environment.create_dir_all(&nested).unwrap();
        }
        environment.rename(&parent.join("1"), &parent.join("4")).unwrap();
        environment.remove_file(&parent.join("3")).unwrap();
        assert_eq!(environment.list_files(&parent).unwrap(), ["2", "4"]);
        assert_eq!(environment.remove_file(&parent.join("3")).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(environment.list_files(&dir.join("missing")).unwrap_err().kind(), ErrorKind::NotFound);
        assert!(environment.create_dir_all(&parent.join("2")).is_err(), "a file has the name");
        assert!(environment.create_dir_all(&parent.join("2/below")).is_err());
    });
}

#[test]
fn lock_is_exclusive_until_it_is_dropped() {
    on_both(|environment, dir| {
        let path = dir.join("lock");
        let lock = environment.lock_file(&path).unwrap();
        assert_eq!(environment.lock_file(&path).unwrap_err().kind(), ErrorKind::WouldBlock);
        drop(lock);
        environment.lock_file(&path).unwrap();
    });
}
