//! The part of a history in which the swarm's findings are compared with what has really happened.

use serde::{Deserialize, Serialize};

use crate::history::{Span, Time};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Truth {
    /// Whether the swarm has sent its notifications to the test.
    pub has_receiver: bool,
    pub visits: Vec<Visit>,
    pub stoppages: Vec<Stoppage>,
    pub overviews: Vec<Overview>,
    /// The times in which everything has worked, and the test has waited for the end of all errors.
    pub recoveries: Vec<Span>,
    pub planned: Option<Planned>,
}

/// A service whose failure the test can see by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// The site of the main application.
    Shop,
    /// A site that breaks during the faults.
    Kiosk,
    /// A job for each minute that hangs during the faults.
    Report,
    /// A site that only gets planned work.
    Blog,
    /// A database whose backups fail.
    Ledger,
}

impl Subject {
    pub fn service(self) -> &'static str {
        match self {
            Self::Shop => "shop_web",
            Self::Kiosk => "kiosk",
            Self::Report => "report",
            Self::Blog => "blog",
            Self::Ledger => "ledger",
        }
    }

    /// A word that tells its failure from others of the service. For a site, it is the host.
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Shop => "shop.example.com",
            Self::Kiosk => "kiosk.example.com",
            Self::Report => "overdue",
            Self::Blog => "blog.example.com",
            Self::Ledger => "late",
        }
    }
}

/// A request to a route.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Visit {
    pub site: Subject,
    pub at: Time,
    /// `None` if no proxy has answered.
    pub status: Option<u16>,
}

/// A time in which a job could not complete, or a backup could not succeed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Stoppage {
    pub subject: Subject,
    pub span: Span,
}

/// The lines of `swarmctl overview` with errors and their consequences.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Overview {
    pub at: Time,
    pub errors: Vec<String>,
}

/// The update of [`Subject::Blog`] and the reboot of a node, with the time in which alarms could follow.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Planned {
    pub node: usize,
    pub span: Span,
}
