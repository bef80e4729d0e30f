//! The mutable state of a test registry: content, uploads, tokens, faults and received requests.

use std::collections::HashMap;

use crate::content::Content;
use crate::tokens::Tokens;
use crate::{Fault, Request};

#[derive(Default)]
pub(crate) struct Data {
    pub(crate) content: Content,
    /// The bytes received so far, by the ID of their upload.
    pub(crate) uploads: HashMap<String, Vec<u8>>,
    /// Number of uploads so far, which is also the ID of the latest one.
    pub(crate) uploads_started: usize,
    pub(crate) tokens: Tokens,
    pub(crate) faults: Vec<Fault>,
    pub(crate) requests: Vec<Request>,
}
