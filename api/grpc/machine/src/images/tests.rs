//! Failures of transfers.

use futures::StreamExt as _;
use tonic::Code;

use super::*;

#[tokio::test]
async fn panicked_transfer_ends_with_an_error() {
    let first = SaveResponse { chunk: vec![7] };
    let transfer = transfer(&TaskTracker::new(), |chunks| async move {
        chunks.send(Ok(first)).await.unwrap();
        panic!("on purpose")
    });
    let responses: Vec<_> = transfer.into_inner().collect().await;
    assert!(responses[0].is_ok());
    // Without it, the partial archive would look complete.
    assert_eq!(responses[1].as_ref().unwrap_err().code(), Code::Internal);
}
