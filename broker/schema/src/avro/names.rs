//! Turns off the checks of names in `apache-avro`. `normalize` has made them already, and their regular expressions would take
//! most of the time of parsing.

use apache_avro::AvroResult;
use apache_avro::validator::{
    self, EnumSymbolNameValidator, RecordFieldNameValidator, SchemaNameValidator, SchemaNamespaceValidator,
};
use std::sync::Once;

struct Normalized;

impl SchemaNameValidator for Normalized {
    /// Returns where the simple name begins.
    fn validate(&self, full_name: &str) -> AvroResult<usize> {
        Ok(full_name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl SchemaNamespaceValidator for Normalized {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for Normalized {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl EnumSymbolNameValidator for Normalized {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// Affects the whole process. It has no effect after the library's first use, whose own checks then stay.
pub(super) fn skip_library_checks() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _unless_in_use = (
            validator::set_schema_name_validator(Box::new(Normalized)),
            validator::set_schema_namespace_validator(Box::new(Normalized)),
            validator::set_record_field_name_validator(Box::new(Normalized)),
            validator::set_enum_symbol_name_validator(Box::new(Normalized)),
        );
    });
}
