//! `swarmctl search`: repositories of a registry.

use clap::Args;
use ctl_client::credentials::{DOCKER_HUB, credentials, direct_client};
use ctl_client::error::Error;
use ctl_client::flags::filter::{Filter, Filters};
use ctl_client::output::format::{Column, Format, Row, print_rows, row, shown};
use registry::FoundRepository;

use crate::cells::abbreviate;

const COLUMNS: [Column; 4] = [
    shown("Name", "NAME"),
    shown("Description", "DESCRIPTION"),
    shown("StarCount", "STARS"),
    shown("IsOfficial", "OFFICIAL"),
];

/// Maximum number of characters of a description, without `--no-trunc`.
const DESCRIPTION_LEN: usize = 45;

/// Search Docker Hub or another registry for images
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl search redis
  swarmctl search --filter is-official=true --limit 5 postgres
  swarmctl search registry.example.com/web")]
pub struct Search {
    /// Text to search for, after the registry if it is not Docker Hub
    #[arg(value_name = "[REGISTRY/]TERM")]
    term: String,
    /// Filter output by is-official or stars (the minimum number)
    #[arg(short, long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
    /// Format output as table, json or a Go template such as {{.Name}}
    #[arg(long)]
    format: Option<Format>,
    /// Allow plain HTTP and invalid certificates
    #[arg(long)]
    insecure: bool,
    /// Maximum number of search results
    #[arg(long, default_value = "25", value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

impl Search {
    #[boxed::local_future]
    pub async fn run(self) -> Result<(), Error> {
        let filters = Filters::new(&self.filters, &["is-official", "stars"])?;
        let star_minimums = filters
            .values("stars")
            .map(str::parse::<u64>)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| Error::Usage("stars must be a whole number".to_owned()))?;
        let (registry, text) = split_term(&self.term);
        let stored_login = credentials(registry);
        // Docker Hub is searched anonymously.
        let login = if registry == DOCKER_HUB { None } else { stored_login };
        let client = direct_client(registry, self.insecure);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let mut found = client
            .search(registry, text, limit, login.as_ref())
            .await
            .map_err(|error| Error::Failed(error.to_string()))?;
        found.retain(|repository| {
            filters.flag("is-official", repository.is_official)
                && star_minimums.iter().all(|min| repository.star_count >= *min)
        });
        let rows = found.into_iter().map(|hit| self.row(registry, hit));
        print_rows(&COLUMNS, rows.collect(), self.format.as_ref())
    }

    fn row(&self, registry: &str, repository: FoundRepository) -> Row {
        let description = repository.description.replace(['\n', '\r'], " ");
        let is_table = matches!(self.format, None | Some(Format::Table(_)));
        let name = match registry {
            DOCKER_HUB => repository.name,
            registry => format!("{registry}/{}", repository.name),
        };
        let shown_description =
            if self.no_trunc { description } else { abbreviate(&description, DESCRIPTION_LEN) };
        let mark = if repository.is_official { "[OK]" } else { "" };
        let official = if is_table { mark.into() } else { repository.is_official.into() };
        let stars = repository.star_count.into();
        row(&COLUMNS, [name.into(), shown_description.into(), stars, official])
    }
}

/// Splits a term into the registry and the text. As in image names, a registry has a dot or a port.
fn split_term(term: &str) -> (&str, &str) {
    match term.split_once('/') {
        Some((registry, text)) if registry.contains(['.', ':']) || registry == "localhost" => {
            (registry, text)
        }
        _ => (DOCKER_HUB, term),
    }
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;

    use super::*;

    #[test]
    fn terms_can_start_with_a_registry() {
        for (term, expected) in [
            ("redis", ("docker.io", "redis")),
            ("team/redis", ("docker.io", "team/redis")),
            ("localhost:5000/redis", ("localhost:5000", "redis")),
            ("reg.example/team/web", ("reg.example", "team/web")),
            ("reg.example/", ("reg.example", "")),
        ] {
            assert_eq!(split_term(term), expected);
        }
    }

    #[test]
    fn table_matches_docker() {
        let search = |format: Option<&str>| Search {
            term: String::new(),
            filters: vec![],
            format: format.map(|format| format.parse().unwrap()),
            insecure: false,
            limit: 25,
            no_trunc: false,
        };
        let redis = FoundRepository {
            name: "redis".to_owned(),
            description: "d".repeat(50),
            star_count: 12_000,
            is_official: true,
        };
        let show = |registry, format| {
            let search = search(format);
            let rows = vec![search.row(registry, redis.clone())];
            let quiet = false;
            list(&COLUMNS, rows, search.format.as_ref(), quiet).unwrap()
        };
        let truncated = format!("{}…", "d".repeat(DESCRIPTION_LEN - 1));
        assert_eq!(
            show(DOCKER_HUB, None),
            format!(
                "NAME      {:48}STARS     OFFICIAL\nredis     {truncated}   12000     [OK]\n",
                "DESCRIPTION"
            )
        );
        let template = Some("{{.Name}} {{.IsOfficial}}");
        assert_eq!(show("r:5000", template), "r:5000/redis true\n");
    }
}
