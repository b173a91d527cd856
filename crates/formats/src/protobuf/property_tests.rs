//! Compares the conversions with those of `prost-reflect`, on data that no serializer would write:
//! fields in any order, repeated, unknown, and with numbers beyond their type.

use proptest::prelude::*;
use prost_reflect::DynamicMessage;
use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::{WireType, bytes, encode_key, encode_varint};
use serde_json::Value;

use super::*;
use crate::tests::{documents, encode};

/// The fields are grouped by their wire type, for [`any_field`].
const ALL: &str = r#"
    syntax = "proto3";
    import "google/protobuf/wrappers.proto";
    enum Color { NONE = 0; RED = 1; }
    message All {
      int32 int32 = 1; int64 int64 = 2; uint32 uint32 = 3; uint64 uint64 = 4;
      sint32 sint32 = 5; optional sint64 sint64 = 6; bool bool = 7; Color color = 8;
      repeated sint32 packed = 9; repeated Color unpacked = 10 [packed = false];

      float float = 21; fixed32 fixed32 = 22; repeated sfixed32 sfixed32 = 23;

      double double = 31; repeated fixed64 fixed64 = 32; sfixed64 sfixed64 = 33;

      string text = 41; bytes data = 42; repeated string texts = 43;

      All one = 51; repeated All many = 52; map<int32, int64> by_number = 53;
      google.protobuf.Int32Value wrapped = 54;

      oneof choice { int32 number = 11; string name = 44; All inner = 55; }
    }"#;

fn field(number: u32, wire_type: WireType, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(number, wire_type, &mut out);
    out.extend_from_slice(content);
    out
}

fn delimited(number: u32, content: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    bytes::encode(number, &content, &mut out);
    out
}

fn any_varint() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![0..3_u64, Just(1 << 32), any::<u64>()].prop_map(|number| {
        let mut out = Vec::new();
        encode_varint(number, &mut out);
        out
    })
}

/// The last number of each range is unknown.
fn any_field() -> impl Strategy<Value = Vec<u8>> {
    let scalar = prop_oneof![
        4 => (1..=12_u32, any_varint()).prop_map(|(n, it)| field(n, WireType::Varint, &it)),
        1 => (21..=24_u32, any::<[u8; 4]>())
            .prop_map(|(n, it)| field(n, WireType::ThirtyTwoBit, &it)),
        1 => (31..=34_u32, any::<[u8; 8]>())
            .prop_map(|(n, it)| field(n, WireType::SixtyFourBit, &it)),
        2 => (41..=45_u32, "(?s).{0,50}").prop_map(|(n, it)| delimited(n, it.into())),
        1 => (9..=10_u32, prop::collection::vec(any_varint(), 0..3))
            .prop_map(|(n, it)| delimited(n, it.concat())),
    ];
    scalar.prop_recursive(3, 30, 6, |inner| {
        let fields = prop::collection::vec(inner, 0..6);
        (51..=56_u32, fields).prop_map(|(n, it)| delimited(n, it.concat()))
    })
}

proptest! {
    #[test]
    fn messages_are_read_and_written_as_the_library_does(
        fields in prop::collection::vec(any_field(), 0..16),
    ) {
        let file = compile::compile(&documents(&[("", ALL, &[])])).unwrap();
        let schema = ProtobufSchema::new(&file);
        let descriptor = file.messages().next().unwrap();
        let by_library = |data: &[u8]| {
            let message = DynamicMessage::decode(descriptor.clone(), data).unwrap();
            serde_json::to_string(&message).unwrap()
        };
        // The library writes maps in any order.
        let parse = |json: &str| serde_json::from_str::<Value>(json).unwrap();

        let data = fields.concat();
        let mut json = Vec::new();
        let codec = schema.find_type(None).unwrap();
        codec.decode(JsonDialect::Sluice, &mut json, &data, ProtobufJson::default()).unwrap();
        let json = String::from_utf8(json).unwrap();
        prop_assert_eq!(parse(&json), parse(&by_library(&data)));

        let written = encode(&schema, None, &json).unwrap();
        prop_assert_eq!(parse(&by_library(&written)), parse(&json));
        let expected = DynamicMessage::deserialize(descriptor.clone(), parse(&json)).unwrap();
        prop_assert_eq!(written.len(), expected.encoded_len());
    }
}
