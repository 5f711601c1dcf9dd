//! Tests of content type interning.

use super::*;

fn fields(types: &ContentTypes, interned: &OwnedContentType) -> String {
    let fields = types.fields(interned.borrow()).expect("a content type is set");
    String::from_utf8(fields.into_owned()).expect("text")
}

#[test]
fn type_and_encoding_are_interned_once() {
    let types = ContentTypes::default();
    assert_eq!(types.intern(None, None), Ok(OwnedContentType::NONE));
    assert_eq!(types.fields(ContentType::NONE), None);
    let json =
        types.intern(Some(b"application/json"), None).expect("the content type is short enough");
    assert_eq!(types.intern(Some(b" application/json"), None), Ok(json.clone()));
    assert_eq!(fields(&types, &json), "content-type: application/json\r\n");
    let packed = types.intern(None, Some(b"gzip")).expect("the content type is short enough");
    assert_eq!(
        fields(&types, &packed),
        "content-type: application/octet-stream\r\ncontent-encoding: gzip\r\n"
    );
}

#[test]
fn full_table_falls_back_to_inline_text() {
    let types = ContentTypes::default();
    for number in 0..CONTENT_TYPES_MAX + 10 {
        let (name, encoding) = (format!("x/{number}"), (number % 2 == 0).then_some(&b"br"[..]));
        let interned = types
            .intern(Some(name.as_bytes()), encoding)
            .expect("the content type is short enough");
        let is_row = matches!(interned, OwnedContentType::Row(_));
        assert_eq!(is_row, number < CONTENT_TYPES_MAX, "{name}");
        let encoding = if number % 2 == 0 { "content-encoding: br\r\n" } else { "" };
        assert_eq!(fields(&types, &interned), format!("content-type: {name}\r\n{encoding}"));
        assert_eq!(OwnedContentType::of(interned.borrow()), interned);
    }
    let first = types.intern(Some(b"x/1"), None).expect("the content type is short enough");
    assert_eq!(first, OwnedContentType::Row(ContentTypeId(2)), "ids are stable");
}

#[test]
fn combined_length_is_limited() {
    let types = ContentTypes::default();
    assert!(types.intern(Some(&[b'x'; 255]), None).is_ok());
    assert_eq!(types.intern(Some(&[b'x'; 256]), None), Err(ContentTypeTooLong));
    assert!(types.intern(Some(&[b'x'; 252]), Some(b"br")).is_ok());
    assert_eq!(types.intern(Some(&[b'x'; 253]), Some(b"br")), Err(ContentTypeTooLong));
}
