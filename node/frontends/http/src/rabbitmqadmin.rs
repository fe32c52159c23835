//! `/cli/rabbitmqadmin`, from which provisioning tools such as Puppet download that program.

#![allow(clippy::disallowed_methods, reason = "an installed program is not among a node's own files")]

use std::os::unix::fs::PermissionsExt;
use std::{env, io};

use axum::body::Body;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::fs::File;
use tokio::io::AsyncReadExt;

use crate::reply::with_header;

pub const PATH: &str = "/cli/rabbitmqadmin";
const PROGRAM: &str = "rabbitmqadmin";
/// The download needs no login, as in RabbitMQ, so the file is streamed in pieces of this many bytes.
const CHUNK_SIZE: usize = 16 << 10;

/// Serves the installed program.
pub async fn download(method: Method) -> Response {
    if !method.is_safe() {
        return with_header(StatusCode::METHOD_NOT_ALLOWED.into_response(), "allow", "GET, HEAD");
    }
    let Some((file, length)) = open().await else {
        let reason = "rabbitmqadmin is installed neither beside warren nor in the node's PATH\n";
        return (StatusCode::NOT_FOUND, reason).into_response();
    };

    let body = Body::from_stream(stream::try_unfold(file, next_chunk));
    let response = ([("content-type", "application/octet-stream")], body).into_response();
    with_header(response, "content-length", &length.to_string())
}

/// The program and its length, from beside this binary or else from `PATH`.
async fn open() -> Option<(File, u64)> {
    let beside = env::current_exe().ok().map(|warren| warren.with_file_name(PROGRAM));
    let search_path = env::var_os("PATH").unwrap_or_default();
    let candidates: Vec<_> =
        beside.into_iter().chain(env::split_paths(&search_path).map(|directory| directory.join(PROGRAM))).collect();

    for path in candidates {
        // Skip relative entries of `PATH`, which would serve a file from the working directory.
        if path.is_absolute()
            && let Ok(metadata) = tokio::fs::metadata(&path).await
            && metadata.is_file()
            && metadata.permissions().mode() & 0o111 != 0
            && let Ok(file) = File::open(&path).await
        {
            return Some((file, metadata.len()));
        }
    }
    None
}

async fn next_chunk(mut file: File) -> io::Result<Option<(Vec<u8>, File)>> {
    let mut chunk = Vec::with_capacity(CHUNK_SIZE);
    let length = file.read_buf(&mut chunk).await?;
    Ok((length > 0).then_some((chunk, file)))
}
