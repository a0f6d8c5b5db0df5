//! Limits the memory of linking Protobuf files. Each declaration gets a full name, and a field also that of its type, so one
//! long name can be copied for every declaration.

use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};

/// The most bytes if every declaration had the longest full name.
const NAME_BYTES_MAX: usize = 8 << 20;

/// The declarations of a schema's files so far.
#[derive(Default)]
pub(crate) struct Names {
    count: usize,
    longest: usize,
}

impl Names {
    pub(crate) fn add(&mut self, file: &FileDescriptorProto) -> Result<(), String> {
        let package = file.package().len();
        self.add_types(package, &file.message_type, &file.enum_type);
        self.add_members(package, file.extension.iter().map(|it| it.name()));
        for service in &file.service {
            let scope = self.declare(package, service.name());
            self.add_members(scope, service.method.iter().map(|it| it.name()));
        }
        let Self { count, longest } = *self;
        if count.saturating_mul(longest) > NAME_BYTES_MAX {
            return Err(format!(
                "its {count} declarations times its longest full name, of {longest} bytes, exceed 8 MiB. Shorten the names"
            ));
        }
        Ok(())
    }

    /// `scope` and the result are the lengths of full names.
    fn declare(&mut self, scope: usize, name: &str) -> usize {
        let length = scope + 1 + name.len();
        self.count += 1;
        self.longest = self.longest.max(length);
        length
    }

    fn add_members<'a>(&mut self, scope: usize, names: impl Iterator<Item = &'a str>) {
        for name in names {
            self.declare(scope, name);
        }
    }

    fn add_types(&mut self, scope: usize, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for message in messages {
            let scope = self.declare(scope, message.name());
            self.add_members(scope, message.field.iter().chain(&message.extension).map(|it| it.name()));
            self.add_members(scope, message.oneof_decl.iter().map(|it| it.name()));
            self.add_types(scope, &message.nested_type, &message.enum_type);
        }
        for declared in enums {
            self.declare(scope, declared.name());
            self.add_members(scope, declared.value.iter().map(|it| it.name()));
        }
    }
}
