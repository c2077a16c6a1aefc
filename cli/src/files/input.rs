//! Input files and pipes, read once or in several passes.
//!
//! `import` and `snapshot restore` validate all of their input before they act on it. [`Replay`] guarantees that both
//! passes see the same bytes: a pipe is spooled to an unnamed temporary file, and every pass checks each block against
//! a digest before returning it.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ledger_client::files::reject_url;
use ledger_client::{Measure, MeasuredWriter};

use super::{STANDARD_STREAM, descriptor, duplicate};

const BLOCK_BYTES: usize = 1024 * 1024;

/// Set once an argument has claimed standard input; a second one would find it empty.
static STDIN_IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// An input that is open for reading.
#[derive(Debug)]
pub(crate) struct Input {
    file: File,
    is_stream: bool,
}

impl Input {
    /// Opens a file argument. Opening a FIFO waits for its writer.
    pub(crate) fn open(path: &Path) -> io::Result<Input> {
        reject_url(path)?;
        let descriptor = if path == STANDARD_STREAM { Some(0) } else { descriptor(path) };
        let file = match descriptor {
            Some(0) if STDIN_IS_TAKEN.swap(true, Ordering::Relaxed) => {
                return Err(io::Error::other("only one argument can read standard input"));
            }
            Some(0) => duplicate(io::stdin())?,
            _ => File::open(path)?,
        };
        let is_stream = descriptor.is_some() || !file.metadata()?.is_file();
        Ok(Input { file, is_stream })
    }

    /// False for a regular file given by its own path: only that can have a manifest or a progress file beside it.
    pub(crate) fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// Reads the input to its end and records it for several passes.
    pub(crate) fn record(self) -> io::Result<Replay> {
        let mut file = if self.is_stream { spool(self.file)? } else { self.file };
        file.rewind()?;
        let (mut measured, mut digests) = (MeasuredWriter::new(io::sink()), Vec::new());
        loop {
            let block = read_block(&file, &mut measured)?;
            digests.push(measured.measure().clone().sha256());
            if block.len() < BLOCK_BYTES {
                let measure = measured.measure().clone();
                return Ok(Replay(Arc::new(Recording { file, digests, measure })));
            }
        }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

/// Reads a whole file argument. Fails on an I/O error, or if it is longer than `bytes_max`.
pub(crate) fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Input::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let problem = format!("larger than the limit of {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, problem));
    }
    Ok(bytes)
}

fn spool(mut stream: File) -> io::Result<File> {
    let copied = tempfile::tempfile().and_then(|mut file| {
        io::copy(&mut stream, &mut file)?;
        Ok(file)
    });
    copied.map_err(|error| {
        let directory = std::env::temp_dir();
        let place = format!("{} (set TMPDIR to change that)", directory.display());
        io::Error::new(error.kind(), format!("failed to buffer the input in {place}: {error}"))
    })
}

/// Reads and hashes the next block. Only the last block is short, and it may be empty.
fn read_block(file: &File, measured: &mut MeasuredWriter<io::Sink>) -> io::Result<Vec<u8>> {
    let (mut block, mut len) = (vec![0; BLOCK_BYTES], 0);
    while len < BLOCK_BYTES {
        match file.read_at(&mut block[len..], measured.measure().bytes() + len as u64)? {
            0 => break,
            read => len += read,
        }
    }
    block.truncate(len);
    measured.write_all(&block)?;
    Ok(block)
}

/// An input that can be read any number of times, always with the same content.
#[derive(Clone, Debug)]
pub(crate) struct Replay(Arc<Recording>);

#[derive(Debug)]
struct Recording {
    file: File,
    /// SHA-256 of the content up to the end of each block.
    digests: Vec<String>,
    measure: Measure,
}

impl Replay {
    /// Length and SHA-256 of the content.
    pub(crate) fn measure(&self) -> Measure {
        self.0.measure.clone()
    }

    /// Starts a pass. Reading fails at the first block that has changed, before any of its bytes is returned.
    pub(crate) fn pass(&self) -> impl Read + Send + use<> {
        let (measured, block) = (MeasuredWriter::new(io::sink()), Cursor::default());
        Pass { recording: self.0.clone(), measured, block, blocks_read: 0 }
    }
}

struct Pass {
    recording: Arc<Recording>,
    measured: MeasuredWriter<io::Sink>,
    block: Cursor<Vec<u8>>,
    blocks_read: usize,
}

impl Read for Pass {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.block.position() == self.block.get_ref().len() as u64;
        if is_used_up && let Some(expected) = self.recording.digests.get(self.blocks_read) {
            let block = read_block(&self.recording.file, &mut self.measured)?;
            if self.measured.measure().clone().sha256() != *expected {
                let problem = "the file changed while it was being read";
                return Err(io::Error::new(ErrorKind::ResourceBusy, problem));
            }
            (self.block, self.blocks_read) = (Cursor::new(block), self.blocks_read + 1);
        }
        self.block.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    /// Returns the bytes of one pass, and whether it reached the end.
    fn pass(replay: &Replay) -> (Vec<u8>, bool) {
        let mut bytes = Vec::new();
        let is_complete = replay.pass().read_to_end(&mut bytes).is_ok();
        (bytes, is_complete)
    }

    #[test]
    fn replay_repeats_a_pipe() {
        let (reader, mut writer) = io::pipe().unwrap();
        let input = Input::open(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd()))).unwrap();
        writer.write_all(b"rows").unwrap();
        drop(writer);
        assert!(input.is_stream());
        let replay = input.record().unwrap();
        assert_eq!([pass(&replay), pass(&replay)], [(); 2].map(|()| (b"rows".to_vec(), true)));
    }

    #[test]
    fn replay_returns_no_byte_of_a_changed_block() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("input");
        let original = vec![7; 2 * BLOCK_BYTES];
        std::fs::write(&path, &original).unwrap();
        let replay = Input::open(&path).unwrap().record().unwrap();
        assert!(pass(&replay) == (original.clone(), true));
        let mut edited = original.clone();
        edited[BLOCK_BYTES + 5] = 8;
        let appended = [&original[..], b"more"].concat();
        for (changed, intact_blocks) in [(&edited[..], 1), (&appended, 2), (&original[..9], 0)] {
            std::fs::write(&path, changed).unwrap();
            assert!(pass(&replay) == (original[..intact_blocks * BLOCK_BYTES].to_vec(), false));
        }
    }

    #[test]
    fn read_bounds_an_endless_input() {
        assert_eq!(read(Path::new("/dev/zero"), 9).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }
}
