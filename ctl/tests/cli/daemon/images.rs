//! The fake gRPC server for images. It has none, but keeps the last archive of `load` or `import`,
//! and answers these with fixed names and IDs.

use futures::TryStreamExt as _;
use proto::daemon as wire;
use proto::rpc::{Responses, Streaming};
use tonic::{Request, Response, Status};

use super::{GrpcResult, Recorder};

fn no_such_image() -> Status {
    Status::not_found("no such image")
}

#[boxed::future]
impl wire::images_server::Images for Recorder {
    async fn load(
        &self,
        request: Request<Streaming<wire::LoadRequest>>,
    ) -> GrpcResult<wire::LoadResponse> {
        let archive = request.into_inner().map_ok(|message| message.chunk).try_concat().await?;
        *self.fake.archive.lock() = archive;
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

    async fn load_as(
        &self,
        _: Request<Streaming<wire::LoadAsRequest>>,
    ) -> GrpcResult<wire::LoadAsResponse> {
        Err(no_such_image())
    }

    async fn import(
        &self,
        request: Request<Streaming<wire::ImportRequest>>,
    ) -> GrpcResult<wire::ImportResponse> {
        let mut messages = request.into_inner();
        // The first message is a header without data.
        let header = messages.message().await?.unwrap_or_default();
        let archive = messages.map_ok(|message| message.chunk).try_concat().await?;
        *self.fake.archive.lock() = archive;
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
        Err(no_such_image())
    }

    async fn remove(
        &self,
        _: Request<wire::RemoveImageRequest>,
    ) -> GrpcResult<wire::RemoveImageResponse> {
        Err(no_such_image())
    }

    async fn pull(
        &self,
        _: Request<wire::PullRequest>,
    ) -> GrpcResult<Responses<wire::PullResponse>> {
        Err(no_such_image())
    }

    async fn push(
        &self,
        _: Request<wire::PushRequest>,
    ) -> GrpcResult<Responses<wire::PushResponse>> {
        Err(no_such_image())
    }

    async fn tag(&self, _: Request<wire::TagImageRequest>) -> GrpcResult<wire::TagImageResponse> {
        Err(no_such_image())
    }

    async fn save(
        &self,
        _: Request<wire::SaveRequest>,
    ) -> GrpcResult<Responses<wire::SaveResponse>> {
        Err(no_such_image())
    }

    async fn get_history(
        &self,
        _: Request<wire::GetHistoryRequest>,
    ) -> GrpcResult<wire::GetHistoryResponse> {
        Err(no_such_image())
    }

    async fn prune(
        &self,
        _: Request<wire::PruneImagesRequest>,
    ) -> GrpcResult<wire::PruneImagesResponse> {
        Ok(Response::new(wire::PruneImagesResponse::default()))
    }

    async fn login(&self, request: Request<wire::LoginRequest>) -> GrpcResult<wire::LoginResponse> {
        // Any credentials are accepted, and returned unchanged.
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
