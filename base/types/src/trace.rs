//! Positions in distributed traces.

/// Identifies a span of an OpenTelemetry trace, so that other processes can add spans below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// ID of the trace, not zero.
    pub trace_id: [u8; 16],
    /// ID of the span, not zero.
    pub span_id: [u8; 8],
}

impl TraceContext {
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        [&self.trace_id[..], &self.span_id].concat()
    }

    /// Reads the result of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let parse = || {
            let (trace_id, span_id) = bytes.split_at_checked(16)?;
            let trace_id = trace_id.try_into().ok()?;
            let span_id = span_id.try_into().ok()?;
            (trace_id != [0; 16] && span_id != [0; 8]).then_some(Self { trace_id, span_id })
        };
        parse().ok_or_else(|| "not the IDs of a trace and a span".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_ids_are_read() {
        let context = TraceContext { trace_id: [1; 16], span_id: [2; 8] };
        let bytes = context.to_bytes();
        assert_eq!(TraceContext::from_bytes(&bytes), Ok(context));
        let zero_span = [vec![1; 16], vec![0; 8]].concat();
        let zero_trace = [vec![0; 16], vec![1; 8]].concat();
        let too_long = [&bytes[..], &[1]].concat();
        for invalid in [&[], &bytes[..5], &bytes[..23], &too_long, &zero_span, &zero_trace] {
            assert!(TraceContext::from_bytes(invalid).is_err(), "{invalid:?}");
        }
    }
}
