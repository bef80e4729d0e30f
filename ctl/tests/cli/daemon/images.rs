//! The fake image service. It keeps the last archive of `load` or `import`, and has no images.

use std::pin::Pin;

use futures::{Stream, StreamExt as _};
use proto::daemon as wire;
use proto::rpc::{Responses, Streaming};
use tonic::{Request, Response, Status};

use super::{GrpcResult, Recorder};

type Chunks = Pin<Box<dyn Stream<Item = Result<Vec<u8>, Status>> + Send>>;

impl Recorder {
    async fn store_archive(&self, mut chunks: Chunks) -> Result<(), Status> {
        let mut archive = vec![];
        while let Some(chunk) = chunks.next().await {
            archive.extend(chunk?);
        }
        *self.0.archive.lock() = archive;
        Ok(())
    }
}

#[boxed::future]
impl wire::images_server::Images for Recorder {
    async fn load(
        &self,
        request: Request<Streaming<wire::LoadRequest>>,
    ) -> GrpcResult<wire::LoadResponse> {
        let chunks = request.into_inner().map(|message| message.map(|message| message.chunk));
        self.store_archive(chunks.boxed()).await?;
        self.record("load".to_owned());
        let image = wire::load_response::Loaded {
            id: "sha256:00".to_owned(),
            names: vec!["web:1".to_owned()],
        };
        Ok(Response::new(wire::LoadResponse {
            images: vec![image],
            warnings: vec!["skipped db:1".to_owned()],
        }))
    }

    async fn import(
        &self,
        request: Request<Streaming<wire::ImportRequest>>,
    ) -> GrpcResult<wire::ImportResponse> {
        let mut messages = request.into_inner();
        let header = messages.message().await?.unwrap_or_default();
        let chunks = messages.map(|message| message.map(|message| message.chunk));
        self.store_archive(chunks.boxed()).await?;
        self.record(format!("import {} {:?}", header.name, header.changes));
        Ok(Response::new(wire::ImportResponse { id: "sha256:11".to_owned() }))
    }

    async fn list(
        &self,
        _: Request<wire::ListImagesRequest>,
    ) -> GrpcResult<wire::ListImagesResponse> {
        Ok(Response::new(wire::ListImagesResponse::default()))
    }

    async fn inspect(
        &self,
        _: Request<wire::InspectImageRequest>,
    ) -> GrpcResult<wire::InspectImageResponse> {
        Err(Status::not_found("no such image"))
    }

    async fn remove(
        &self,
        _: Request<wire::RemoveImageRequest>,
    ) -> GrpcResult<wire::RemoveImageResponse> {
        Err(Status::not_found("no such image"))
    }

    async fn pull(
        &self,
        _: Request<wire::PullRequest>,
    ) -> GrpcResult<Responses<wire::PullResponse>> {
        Err(Status::not_found("no such image"))
    }

    async fn push(
        &self,
        _: Request<wire::PushRequest>,
    ) -> GrpcResult<Responses<wire::PushResponse>> {
        Err(Status::not_found("no such image"))
    }

    async fn tag(&self, _: Request<wire::TagImageRequest>) -> GrpcResult<wire::TagImageResponse> {
        Err(Status::not_found("no such image"))
    }

    async fn save(
        &self,
        _: Request<wire::SaveRequest>,
    ) -> GrpcResult<Responses<wire::SaveResponse>> {
        Err(Status::not_found("no such image"))
    }

    async fn get_history(
        &self,
        _: Request<wire::GetHistoryRequest>,
    ) -> GrpcResult<wire::GetHistoryResponse> {
        Err(Status::not_found("no such image"))
    }

    async fn prune(
        &self,
        _: Request<wire::PruneImagesRequest>,
    ) -> GrpcResult<wire::PruneImagesResponse> {
        Ok(Response::new(wire::PruneImagesResponse::default()))
    }

    async fn login(&self, request: Request<wire::LoginRequest>) -> GrpcResult<wire::LoginResponse> {
        let credentials = request.into_inner().credentials;
        Ok(Response::new(wire::LoginResponse { credentials }))
    }

    async fn add_signature(
        &self,
        _: Request<wire::AddSignatureRequest>,
    ) -> GrpcResult<wire::AddSignatureResponse> {
        Ok(Response::new(wire::AddSignatureResponse::default()))
    }

    async fn verify(
        &self,
        _: Request<wire::VerifyImageRequest>,
    ) -> GrpcResult<wire::VerifyImageResponse> {
        Ok(Response::new(wire::VerifyImageResponse::default()))
    }

    async fn list_tags(
        &self,
        _: Request<wire::ListTagsRequest>,
    ) -> GrpcResult<wire::ListTagsResponse> {
        Ok(Response::new(wire::ListTagsResponse::default()))
    }
}
