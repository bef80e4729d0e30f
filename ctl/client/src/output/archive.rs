//! The file or standard output that receives an archive.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::error::Error;

/// Stands for standard output, also if the user gives it as `--output`.
const STDOUT_PATH: &str = "/dev/stdout";

/// The destination of an archive. A file is only created after the first chunk has arrived.
pub struct ArchiveOutput {
    path: PathBuf,
}

impl ArchiveOutput {
    /// Without a path, the archive goes to standard output. Fails if that is a terminal.
    pub fn new(path: Option<PathBuf>) -> Result<Self, Error> {
        if path.is_none() && std::io::stdout().is_terminal() {
            let problem =
                "the archive is not shown on a terminal: use --output FILE or redirect it";
            return Err(Error::Usage(problem.to_owned()));
        }
        Ok(Self { path: path.unwrap_or_else(|| PathBuf::from(STDOUT_PATH)) })
    }

    /// Writes all chunks that `next_chunk` returns.
    pub async fn write(
        self,
        mut next_chunk: impl AsyncFnMut() -> Result<Option<Vec<u8>>, Error>,
    ) -> Result<(), Error> {
        // The first chunk is read before the file is created, so a failed request leaves no file.
        let mut chunk = next_chunk().await?;
        let path = self.path;
        let failed = |source| Error::File { path: path.clone(), source };
        let mut output: Box<dyn AsyncWrite + Unpin> = if path.as_os_str() == STDOUT_PATH {
            Box::new(tokio::io::stdout())
        } else {
            Box::new(tokio::fs::File::create(&path).await.map_err(failed)?)
        };
        while let Some(data) = chunk {
            output.write_all(&data).await.map_err(failed)?;
            chunk = next_chunk().await?;
        }
        output.flush().await.map_err(failed)
    }
}
