//! A loop-mounted file system for injecting full disks and power loss.
//!
//! Requires permission to mount. If that or a required tool is missing, disk faults are skipped and the reason is
//! printed.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;

const DISK_BYTES: u64 = 384 << 20;
/// Largest write while filling the disk.
const FILL_BYTES: u64 = 64 << 20;
/// Smallest write while filling the disk.
const FILL_BYTES_MIN: u64 = 4096;
/// Shuts an ext4 file system down immediately, without writing its journal: unsynced data is lost.
const SHUTDOWN: &str = "open(my $f, '<', $ARGV[0]) or die $!; my $how = pack('L', 2); \
     ioctl($f, 0x8004587D, $how) or die $!";

/// A mounted disk. Unmounted when dropped.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    directory: PathBuf,
}

impl Disk {
    /// Tries to create a disk. Returns the reason if this machine does not support it.
    pub(crate) fn missing() -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            return Some("only root may mount".to_owned());
        }
        let folder = tempfile::tempdir().ok()?;
        let tried = Disk::make(folder.path(), "trial").and_then(|disk| {
            disk.cut_off()?;
            disk.unmount()
        });
        tried.err().map(|error| error.to_string())
    }

    /// Creates an empty disk below `folder` and mounts it.
    pub(crate) fn make(folder: &Path, name: &str) -> io::Result<Disk> {
        let disk = Disk {
            image: folder.join(format!("disk-{name}.ext4")),
            directory: folder.join(format!("disk-{name}")),
        };
        File::create(&disk.image)?.set_len(DISK_BYTES)?;
        std::fs::create_dir(&disk.directory)?;
        let options = ["-q", "-F", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"];
        run(Command::new("mkfs.ext4").args(options).arg(&disk.image))?;
        disk.mount()?;
        Ok(disk)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Mounts the disk, also after a power cut.
    pub(crate) fn mount(&self) -> io::Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.directory))
    }

    /// Unmounts the disk, which must no longer be in use.
    pub(crate) fn unmount(&self) -> io::Result<()> {
        run(Command::new("umount").arg(&self.directory))
    }

    /// Simulates a power loss: nothing more is written, and unsynced data is missing after the next mount.
    pub(crate) fn cut_off(&self) -> io::Result<()> {
        run(Command::new("perl").args(["-e", SHUTDOWN]).arg(&self.directory))
    }

    /// Fills the disk to the last byte.
    pub(crate) fn fill(&self) -> io::Result<()> {
        let filler = OpenOptions::new().create(true).append(true).open(self.filler())?;
        let mut bytes = FILL_BYTES;
        let mut end = filler.metadata()?.len();
        while bytes >= FILL_BYTES_MIN {
            match rustix::fs::fallocate(&filler, FallocateFlags::empty(), end, bytes) {
                Ok(()) => end += bytes,
                Err(rustix::io::Errno::NOSPC) => bytes /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Deletes what [`Disk::fill`] wrote, durably. Otherwise a power loss would restore it, and the disk would be full
    /// again unnoticed.
    pub(crate) fn free(&self) -> io::Result<()> {
        std::fs::remove_file(self.filler())?;
        File::open(&self.directory)?.sync_all()
    }

    fn filler(&self) -> PathBuf {
        self.directory.join("filler")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Fails if already unmounted after a power cut. The unmount is lazy because a killed process may still hold
        // files.
        let _ = Command::new("umount").args(["--quiet", "--lazy"]).arg(&self.directory).output();
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let reported = String::from_utf8_lossy(&output.stderr);
    let program = command.get_program().to_string_lossy().into_owned();
    Err(io::Error::other(format!("{program}: {} {}", output.status, reported.trim())))
}

#[cfg(test)]
mod tests {
    use super::super::report::show;
    use super::*;

    fn free_bytes(disk: &Disk) -> u64 {
        let reported = rustix::fs::statvfs(&disk.directory).unwrap();
        reported.f_bavail * reported.f_frsize
    }

    #[test]
    fn disk_stays_free_after_power_cut() {
        if let Some(why) = Disk::missing() {
            show(format_args!("skipping the disk test: {why}"));
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::make(folder.path(), "freed").unwrap();
        let room = free_bytes(&disk);
        disk.fill().unwrap();
        assert!(free_bytes(&disk) < FILL_BYTES_MIN, "it is full");
        // Make the filler durable. A server that syncs its own files on this disk soon does the same.
        File::open(disk.directory()).unwrap().sync_all().unwrap();
        disk.free().unwrap();
        disk.cut_off().unwrap();
        disk.unmount().unwrap();
        disk.mount().unwrap();
        assert!(free_bytes(&disk) > room / 2, "{} bytes of {room} are free", free_bytes(&disk));
    }
}
