//! Tests of the parser and the compatibility rules of Protobuf files.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const RICH: &str = r#"
    // Every kind of declaration.
    syntax = "proto3";
    package shop.v1;
    import "google/protobuf/timestamp.proto";
    import public "confluent/meta.proto";
    option java_package = "com.\"shop\"";
    option optimize_for = SPEED;
    message Order {
      option deprecated = true;
      message Line { optional sint64 count = 1 [json_name = "n"]; }
      map<string, Line> lines_by_name = 2;
      message Later {}
      oneof payment { string card = 4; bytes token = 3; }
      repeated Status history = 1 [packed = false, (confluent.field_meta) = { tags: ["a", "b"]
        params: [{ key: "z" value: "1" }, { key: "x" value: "2" }, { key: "y" value: "3" }] }];
      google.protobuf.Timestamp at = 5;
      enum Status { option allow_alias = true; NEW = 0; DONE = 2; CLOSED = 2 [deprecated = true]; reserved 5 to 7; }
      reserved 9, 20 to max;
      reserved "old";
    }
    service Shop { rpc Watch(Order) returns (stream Order.Line); }
"#;
const PROTO2: &str = r#"
    message A { required string a = 1 [default = "x\n"]; optional bytes b = 2 [default = "\001"]; extensions 10 to 20;
                oneof o { double c = 3; } }
    extend A { optional int32 d = 10 [default = -1]; }
"#;

fn compile(text: &str) -> ProtoFile {
    ProtoFile::compile(text, Vec::new()).unwrap()
}

#[test]
fn the_text_the_descriptor_and_the_printed_text_are_the_same_schema() {
    for text in [RICH, PROTO2] {
        let file = compile(text);
        let decoded = compile(&file.serialized());
        assert_eq!((file.text(), decoded.text()), (text, file.identity()));
        assert_eq!(
            decoded.descriptor.file_descriptor_proto().message_type[0].nested_type,
            file.descriptor.file_descriptor_proto().message_type[0].nested_type
        );
        assert_eq!(compile(decoded.text()).identity(), file.identity());
    }
    let sorted =
        r#"params: { key: "y", value: "3" }, params: { key: "z", value: "1" }, tags: "a", tags: "b" }"#;
    assert!((0..10).all(|_| compile(RICH).identity().contains(sorted)), "{}", compile(RICH).identity());
}

#[test]
fn changes_follow_confluents_rules() {
    // The writer, the reader, and a part of the refusal.
    let cases = [
        ("int32 a = 1;", "bool b = 1; string c = 2;", ""),
        ("string a = 1; int32 b = 2;", "repeated bytes a = 1;", ""),
        ("int32 a = 1; enum E { X = 0; }", "E a = 1; enum E { Y = 0; }", ""),
        ("int32 a = 1;", "oneof o { int32 a = 1; int32 b = 2; }", ""),
        ("map<string, int32> a = 1;", "map<string, int64> b = 1;", ""),
        ("int32 a = 1;", "string a = 1;", "written as int32 but read as string"),
        ("int32 a = 1;", "sint32 a = 1;", "read as sint32"),
        ("int32 a = 1;", "repeated int32 a = 1;", "repeated"),
        ("map<string, int32> a = 1;", "map<string, string> a = 1;", "read as string"),
        ("message N {} N a = 1;", "message N {} message O {} O a = 1;", "read as .M.O"),
        ("message N { M m = 1; float f = 2; }", "message N { M m = 1; double f = 2; }", "M.N.f"),
        ("message N {}", "", "'M.N' is missing"),
        ("oneof o { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; }", "missing from its oneof"),
        ("int32 a = 1; int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }", "written together"),
        (
            "oneof o { int32 a = 1; } int32 b = 2;",
            "oneof o { int32 a = 1; int32 b = 2; }",
            "written together",
        ),
    ];
    let file = |body: &str| compile(&format!(r#"syntax = "proto3"; message M {{ {body} }}"#));
    for (writer, reader, expected) in cases {
        match file(reader).can_read(&file(writer), &mut Budget::default()) {
            Err(Unreadable::Because(reason)) => {
                assert!(!expected.is_empty() && reason.contains(expected), "{reader}: {reason}")
            }
            other => assert_eq!((other, expected), (Ok(()), ""), "{reader}"),
        }
    }
    let empty = compile("message M {}");
    let required = compile("message M { required int32 a = 1; }");
    assert!(
        empty.can_read(&required, &mut Budget::default()).is_err()
            && required.can_read(&empty, &mut Budget::default()).is_err()
    );
}

#[test]
fn a_file_with_undefined_options_keeps_its_text_and_is_compared() {
    let text = |kind: &str, limit: u32| {
        format!(
            r#"syntax = "proto3"; option (owner) = "a"; option unknown = 1;
            enum E {{ option allow_alias = true; A = 0 [(label) = "a"]; B = 0; }}
            message M {{ {kind} a = 1 [(rules).max = {limit}]; map<string, E> b = 2; }}"#
        )
    };
    let file = compile(&text("int32", 1));
    assert_eq!(file.text(), text("int32", 1));
    assert_ne!(file.identity(), compile(&text("int32", 2)).identity());
    assert_eq!(compile(&file.serialized()).can_read(&file, &mut Budget::default()), Ok(()));
    assert!(compile(&text("string", 1)).can_read(&file, &mut Budget::default()).is_err());
    assert!(ProtoFile::compile(&text("Undefined", 1), Vec::new()).is_err());
}

#[test]
fn files_that_could_harm_the_compiler_are_refused() {
    let nested = |opening: &str| format!("{}{}", opening.repeat(50_000), "}".repeat(50_000));
    for text in [
        nested("message M {"),
        nested("message M { /* } */ option a = \"}\";"),
        format!("option (a){} = 1;", ".a".repeat(50_000)),
        "message M { option map_entry = true; }".to_owned(),
        "import \"/etc/passwd\";".to_owned(),
        "import \"default\";".to_owned(),
        String::new(),
    ] {
        assert!(ProtoFile::compile(&text, Vec::new()).is_err(), "{text:.60}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn a_changed_descriptor_is_refused_or_can_read_itself(changes: [(prop::sample::Index, u8); 2]) {
        let mut bytes = STANDARD.decode(compile(PROTO2).serialized()).unwrap();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte % 16);
        if let Ok(file) = ProtoFile::compile(&STANDARD.encode(bytes), Vec::new()) {
            prop_assert_eq!(compile(file.text()).can_read(&file, &mut Budget::default()), Ok(()));
        }
    }
}
