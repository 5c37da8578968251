//! Compiles a `.proto` text, or the descriptor in base64 that most clients outside Java send.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{Cardinality, DynamicMessage, FileDescriptor, Kind, ReflectMessage, Value};
use protox::file::{File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};

use super::built_in::built_in;
use super::lenient::{Leniency, relax, restore_names};
use super::print::print;
use crate::source::SCHEMA_BYTES_MAX;
use crate::walk::{Outcome, require};

/// The import path of the schema itself, as Confluent's clients call it.
const OWN_PATH: &str = "default";
/// The compiler keeps a full name for each declaration, and reads the value of an option by recursion.
const DECLARATIONS_MAX: usize = 40_000;
const NAME_BYTES_MAX: usize = 512;
const OPTION_PARTS_MAX: usize = 40;
/// It follows each path through public imports.
const PUBLIC_IMPORTS_MAX: usize = 24;
/// In a longer text, only errors of syntax name their line: each other one would search all positions.
const LOCATED_BYTES_MAX: usize = 32 << 10;

/// Returns the file, its normal form and its text.
pub(crate) fn parse(text: &str, imports: &[(String, String)]) -> Outcome<(FileDescriptor, String, String)> {
    // The library trusts a descriptor to be one that protoc would make.
    std::panic::catch_unwind(|| parse_trusted(text, imports)).map_err(|_| "the schema contradicts itself")?
}

fn parse_trusted(text: &str, imports: &[(String, String)]) -> Outcome<(FileDescriptor, String, String)> {
    let text = match BASE64_STANDARD.decode(text.trim()) {
        Ok(mut descriptor) => {
            let decode = |bytes: &[u8]| {
                File::decode_file_descriptor_proto(bytes)
                    .map_err(|error| format!("it is neither a .proto text nor a descriptor: {error}"))
            };
            // A truncated field would take the appended name for its missing bytes.
            decode(&descriptor)?;
            // The last name counts.
            prost::encoding::string::encode(1, &OWN_PATH.to_string(), &mut descriptor);
            print(&compile(&decode(&descriptor)?, Some(&descriptor), imports)?.0)
        }
        Err(_) => text.to_string(),
    };
    require!(text.len() <= SCHEMA_BYTES_MAX, "as text, it has more than {SCHEMA_BYTES_MAX} bytes");
    let (file, dropped_options) = compile(&of_text(OWN_PATH, &text).map_err(in_words)?, None, imports)?;
    let normal = print(&file) + &dropped_options;
    Ok((file, normal, text))
}

pub(crate) fn serialized(file: &FileDescriptor) -> Outcome<String> {
    // The typed descriptor would drop custom options.
    let descriptor =
        DynamicMessage::decode(FileDescriptorProto::default().descriptor(), &file.encode_to_vec()[..]);
    let mut descriptor = descriptor.map_err(|error| error.to_string())?;
    descriptor.clear_field_by_name("source_code_info");
    restore_names(&mut descriptor);
    Ok(BASE64_STANDARD.encode(descriptor.encode_to_vec()))
}

fn in_words(error: Error) -> String {
    let hint = if error.is_file_not_found() { "; an import must be among the references" } else { "" };
    // The library has the same words for both.
    let located = format!("{error:?}").replace("invalid group name", "invalid import path or group name");
    format!("{:.400}{hint}", located.strip_prefix("default:").unwrap_or(&located).trim_matches(['"', ' ']))
}

fn of_text(name: &str, text: &str) -> Result<File, Error> {
    let file = File::from_source(name, text)?;
    Ok(if text.len() <= LOCATED_BYTES_MAX { file } else { without_positions(file).into() })
}

fn without_positions(file: File) -> FileDescriptorProto {
    FileDescriptorProto { source_code_info: None, ..file.into() }
}

/// Compiles as strictly as possible. Also returns the options that were dropped for that. `descriptor` is what `own` was read from.
fn compile(
    own: &File,
    descriptor: Option<&[u8]>,
    imports: &[(String, String)],
) -> Outcome<(FileDescriptor, String)> {
    let attempt = |leniency| {
        let dropped_options = Rc::<RefCell<String>>::default();
        let file = compile_files(Files {
            own: own.clone(),
            own_descriptor: descriptor.map(<[u8]>::to_vec),
            imports: imports.to_vec(),
            leniency,
            dropped_options: Rc::clone(&dropped_options),
            declarations: Cell::new(0),
            public_imports: Cell::new(0),
        })?;
        Ok((file, dropped_options.take()))
    };
    attempt(Leniency::Strict)
        .or_else(|_: String| attempt(Leniency::Names))
        .or_else(|_| attempt(Leniency::Options))
}

fn compile_files(files: Files) -> Outcome<FileDescriptor> {
    let mut compiler = Compiler::with_file_resolver(files);
    compiler.open_file(OWN_PATH).map_err(in_words)?;
    for entry in compiler.descriptor_pool().all_messages().filter(|it| it.is_map_entry()) {
        let is_pair = entry
            .fields()
            .map(|it| (it.number(), it.cardinality()))
            .eq([1, 2].map(|it| (it, Cardinality::Optional)));
        let is_key = |kind| {
            !matches!(kind, Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_))
        };
        require!(
            is_pair && is_key(entry.map_entry_key_field().kind()),
            "{} is not the entry of a map",
            entry.name()
        );
    }
    Ok(compiler.descriptor_pool().get_file_by_name(OWN_PATH).expect("it was opened"))
}

struct Files {
    own: File,
    own_descriptor: Option<Vec<u8>>,
    imports: Vec<(String, String)>,
    leniency: Leniency,
    dropped_options: Rc<RefCell<String>>,
    declarations: Cell<usize>,
    public_imports: Cell<usize>,
}

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let file = match (
            GoogleFileResolver::new().open_file(name),
            self.imports.iter().find(|(path, _)| path == name),
        ) {
            (Ok(well_known), _) => return Ok(well_known),
            _ if name == OWN_PATH => self.own.clone(),
            (_, Some((_, text))) => of_text(name, text)?,
            (Err(missing), None) => {
                of_text(name, &built_in(name).or_else(|| self.stand_in(name)).ok_or(missing)?)?
            }
        };
        self.check_limits(&without_positions(file.clone()).transcode_to_dynamic(), 0).map_err(Error::new)?;
        if self.leniency == Leniency::Strict {
            return Ok(file);
        }
        let descriptor = self.own_descriptor.clone().filter(|_| name == OWN_PATH);
        let descriptor = descriptor.unwrap_or_else(|| FileDescriptorProto::from(file).encode_to_vec());
        let relaxed =
            relax(&descriptor, self.leniency, &mut self.dropped_options.borrow_mut()).map_err(Error::new)?;
        File::decode_file_descriptor_proto(&relaxed[..]).map_err(Error::new)
    }
}

impl Files {
    /// For an import that no reference names. Confluent's parser finds a type in any reference.
    fn stand_in(&self, missing: &str) -> Option<String> {
        // Each file comes after its references, so this makes no cycle.
        let earlier = self.imports.iter().take_while(|(_, text)| !text.contains(missing));
        let text = String::from_iter(
            earlier.map(|(name, _)| format!("import public {};", Value::String(name.clone()))),
        );
        (self.leniency == Leniency::Options && !text.is_empty()).then_some(text)
    }

    fn check_limits(&self, declaration: &DynamicMessage, mut name_bytes: usize) -> Outcome {
        self.declarations.update(|count| count + 1);
        require!(
            self.declarations.get() <= DECLARATIONS_MAX,
            "it has more than {DECLARATIONS_MAX} declarations"
        );
        // Names have the lowest numbers, so they come before what they contain.
        for (field, value) in declaration.fields() {
            let mut parts = 0;
            match (field.name(), value) {
                ("name" | "package", Value::String(name)) => name_bytes += name.len() + 1,
                ("name", Value::List(path)) => parts = path.len(),
                ("aggregate_value", Value::String(text)) => parts = text.matches(['{', '<']).count(),
                ("public_dependency", Value::List(imports)) => {
                    self.public_imports.update(|count| count + imports.len());
                    require!(
                        self.public_imports.get() <= PUBLIC_IMPORTS_MAX,
                        "it has more than {PUBLIC_IMPORTS_MAX} public imports"
                    );
                }
                (_, Value::Message(inner)) => self.check_limits(inner, name_bytes)?,
                (_, Value::List(items)) => {
                    items
                        .iter()
                        .filter_map(Value::as_message)
                        .try_for_each(|inner| self.check_limits(inner, name_bytes))?;
                }
                _ => {}
            }
            require!(name_bytes <= NAME_BYTES_MAX, "a full name has more than {NAME_BYTES_MAX} bytes");
            require!(parts <= OPTION_PARTS_MAX, "an option has more than {OPTION_PARTS_MAX} messages");
        }
        Ok(())
    }
}
