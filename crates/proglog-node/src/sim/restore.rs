//! A directory that another program has put in place.

use std::path::Path;

use lsfs::io::{AlignedBuf, CrashStyle, Disk, OpenMode, WriteSync};
use lsfs_proof::sim_env;

use super::machine::{start, stop_by};
use super::{NODES, run_with};
use crate::node::leave_old_cluster;

#[test]
fn a_start_or_a_rescue_makes_a_copied_directory_durable() {
    run_with(1, NODES, async |world| {
        start(&world, 1).await;
        for case in ["restart", "copy", "move", "rescue"] {
            stop_by(&world, 1, None);
            let disk = world.borrow_mut().machine(1).disk.clone();
            let (dir, stamp) = (Path::new("/node/objects").join(case), Path::new("/node/stamp"));
            let (path, mut bytes) = (dir.join("file"), AlignedBuf::zeroed(4096));
            bytes.fill(7);
            disk.create_dir_all(&dir).unwrap();
            disk.open(&path, OpenMode::CreateNew, 4096)
                .unwrap()
                .write_all_at(&bytes, 0, WriteSync::Later)
                .unwrap();
            if case != "restart" {
                let text = disk.contents(stamp).unwrap();
                disk.remove(stamp).unwrap();
                if case != "move" {
                    disk.put(stamp, &text).unwrap();
                }
            }
            if case == "rescue" {
                leave_old_cluster(&sim_env(&disk, 1), Path::new("/node")).unwrap();
            } else {
                start(&world, 1).await;
            }
            let image = world.borrow_mut().machine(1).disk.power_fail(CrashStyle::NothingUnsynced, 1);
            assert_eq!(image.contents(&path) == Some(bytes.to_vec()), case != "restart", "after a {case}");
        }
    });
}
