//! The framing of requests and replies.

use super::answers::Done;
use super::*;

const PAGE: &str = "a page\nwith a line break";

#[test]
fn a_forwarded_reply_is_unchanged() {
    let sent = Bytes::from(format!("{{\"unknown\":1}}\n{PAGE}"));
    let reply = Reply::decode(Ok(sent.clone())).unwrap();
    assert!(reply.answer::<Done>().is_ok());
    assert_eq!(reply.page, PAGE);
    assert_eq!(reply.encode(), sent);
}

#[test]
fn a_request_is_a_line_of_json_and_a_page() {
    let head = r#"{"operation":"Define","node":"a","forwarded":true}"#;
    let sent = Bytes::from(format!("{head}\n{PAGE}"));
    let request = Request::decode(&sent).unwrap();
    assert_eq!(request.page, PAGE);
    assert_eq!(request.encode(), sent);
}

#[test]
fn a_reply_without_a_whole_head_has_no_answer() {
    for bytes in ["", "{}", "{\n"] {
        assert!(Reply::decode(Ok(bytes.into())).unwrap().answer::<Done>().is_err());
    }
}
