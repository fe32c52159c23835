//! Reads the replies of S3 and its token service. Namespaces are ignored, since stores differ in them.

use percent_encoding::percent_decode_str;
use roxmltree::{Document, Node};

/// One page of ListObjectsV2.
pub struct Keys {
    pub objects: Vec<String>,
    pub prefixes: Vec<String>,
    /// The continuation token, unless this is the last page.
    pub next: Option<String>,
}

fn parse(body: &[u8]) -> Option<Document<'_>> {
    Document::parse(std::str::from_utf8(body).ok()?.trim_start()).ok()
}

fn text<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.descendants().find(|node| node.tag_name().name() == name)?.text()
}

/// Whether the body is an error document of S3 or of its token service.
pub fn is_error(body: &[u8]) -> bool {
    parse(body).is_some_and(|document| matches!(document.root_element().tag_name().name(), "Error" | "ErrorResponse"))
}

/// The text of the first element with each name.
pub fn fields<const N: usize>(body: &[u8], names: [&str; N]) -> [Option<String>; N] {
    let document = parse(body);
    names.map(|name| text(document.as_ref()?.root(), name).map(str::to_owned))
}

/// Returns `None` for anything but a listing that either ends or says how it goes on.
pub fn keys(body: &[u8]) -> Option<Keys> {
    let document = parse(body)?;
    let root = Some(document.root_element()).filter(|root| root.tag_name().name() == "ListBucketResult")?;
    let next = match text(root, "IsTruncated")? {
        "false" => None,
        _ => Some(text(root, "NextContinuationToken")?.to_owned()),
    };

    let is_encoded = text(root, "EncodingType") == Some("url");
    let decode = |key: &str| match is_encoded {
        true => percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned(),
        false => key.to_owned(),
    };
    let all = |element: &str, field: &str| -> Vec<String> {
        let elements = root.children().filter(|node| node.tag_name().name() == element);
        elements.filter_map(|node| text(node, field)).map(decode).collect()
    };
    Some(Keys { objects: all("Contents", "Key"), prefixes: all("CommonPrefixes", "Prefix"), next })
}
