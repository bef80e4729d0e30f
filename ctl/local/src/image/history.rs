//! `swarmctl image history`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::format::{Column, Format, hidden, print_list, row, shown};
use ctl_client::output::human;
use ctl_client::output::task_list::truncate;
use proto::daemon::GetHistoryRequest;
use types::Timestamp;
use types::id::short_id;

use super::inspect;
use super::platform::PlatformFlag;
use crate::cells::image_age;

const COLUMNS: [Column; 6] = [
    shown("CreatedSince", "CREATED"),
    shown("CreatedBy", "CREATED BY"),
    shown("Size", "SIZE"),
    shown("Comment", "COMMENT"),
    hidden("CreatedAt", "CREATED AT"),
    hidden("ID", "IMAGE"),
];

/// Maximum number of characters in the column `CREATED BY`, without `--no-trunc`.
const CREATED_BY_CHARS_MAX: usize = 45;
/// Shown as the ID of all steps except the newest, because they are not images of their own.
const MISSING_ID: &str = "<missing>";

/// Show the history of an image
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image history web:1
  swarmctl image history --no-trunc --format '{{.CreatedBy}}' web:1")]
pub struct History {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Format output as table, json or a Go template such as {{.CreatedBy}}
    #[arg(long)]
    format: Option<Format>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Print sizes and dates in human readable format
    #[arg(short = 'H', long, num_args = 0..=1, require_equals = true, default_value = "true")]
    #[arg(default_missing_value = "true", value_name = "true|false", hide_possible_values = true)]
    human: bool,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    platform: PlatformFlag,
}

impl History {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        self.platform.check_image(&connection, &self.image).await?;
        let image = inspect::find(&connection, self.image.clone()).await?;
        let id = image["Id"].as_str().unwrap_or_default();
        let shown_id = match id.strip_prefix("sha256:") {
            Some(digits) if !self.no_trunc => short_id(digits),
            Some(_) | None => id,
        };
        let images = connection.images()?;
        let request = GetHistoryRequest { key: self.image };
        let entries = images.get_history(request).await?.entries;
        let now = Timestamp::now();
        // The newest step comes first, and takes the ID of the image.
        let rows = entries.into_iter().rev().enumerate().map(|(index, entry)| {
            let created = Timestamp(entry.created);
            let created_since =
                if self.human { image_age(now, created) } else { created.to_string() };
            let created_by = if self.no_trunc {
                entry.created_by
            } else {
                truncate(&entry.created_by, CREATED_BY_CHARS_MAX)
            };
            let size = if self.human {
                human::size(entry.size_bytes)
            } else {
                entry.size_bytes.to_string()
            };
            let cells = [
                created_since.into(),
                created_by.into(),
                size.into(),
                entry.comment.into(),
                created.to_string().into(),
                (if index == 0 { shown_id } else { MISSING_ID }).into(),
            ];
            row(&COLUMNS, cells)
        });
        print_list(&COLUMNS, rows.collect(), self.format.as_ref(), self.quiet)
    }
}
