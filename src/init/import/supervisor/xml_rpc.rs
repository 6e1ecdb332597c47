//! Reads and writes the messages of XML-RPC, with Supervisor's faults. Its values are a subset of JSON's.

use roxmltree::{Document, Node};
use serde_json::{Value, json};

/// The deepest level of an element. Values are read recursively.
const MAX_DEPTH: usize = 64;
/// The most elements that may declare a namespace. For each of them, the parser copies all that are in scope.
const MAX_DECLARATIONS: usize = 16;

/// The kind of a [`Fault`]: its number and its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub u8, &'static str);

macro_rules! codes {
    ($($name:ident = $number:literal,)*) => {
        impl Code {
            $(
                #[doc = concat!("Supervisor's fault ", $number, ".")]
                pub const $name: Code = Code($number, stringify!($name));
            )*
        }
    };
}

codes! {
    UNKNOWN_METHOD = 1,
    INCORRECT_PARAMETERS = 2,
    BAD_ARGUMENTS = 3,
    SHUTDOWN_STATE = 6,
    BAD_NAME = 10,
    BAD_SIGNAL = 11,
    NO_FILE = 20,
    NOT_EXECUTABLE = 21,
    FAILED = 30,
    ABNORMAL_TERMINATION = 40,
    SPAWN_ERROR = 50,
    ALREADY_STARTED = 60,
    NOT_RUNNING = 70,
    SUCCESS = 80,
    ALREADY_ADDED = 90,
    STILL_RUNNING = 91,
    CANT_REREAD = 92,
}

impl Code {
    /// A fault of this kind.
    pub fn of(self, detail: impl ToString) -> Fault {
        Fault { code: self, detail: detail.to_string() }
    }
}

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub code: Code,
    /// A name or a cause; it may be empty.
    pub detail: String,
}

impl Fault {
    /// The `faultString`.
    pub fn text(&self) -> String {
        if self.detail.is_empty() { self.code.1.to_owned() } else { format!("{}: {}", self.code.1, self.detail) }
    }

    /// The fault as a struct.
    pub fn value(&self) -> Value {
        json!({ "faultCode": self.code.0, "faultString": self.text() })
    }
}

/// Parses a call or a response. Returns the name of the method, which a response lacks, and the parameters.
///
/// # Errors
/// What is wrong with the text.
pub fn parse(text: &str) -> base::Result<(String, Vec<Value>)> {
    let has_attributes = |tag: &&str| tag.chars().take_while(|letter| *letter != '>').any(|letter| letter == '=');
    if text.split('<').filter(has_attributes).filter(|tag| tag.contains("xmlns")).count() > MAX_DECLARATIONS {
        return Err("it declares too many namespaces".into());
    }

    let document = Document::parse(text.trim_start()).map_err(base::Error::new)?;
    let root = document.root_element();

    let method = child(root, "methodName").and_then(|name| name.text()).unwrap_or_default();
    let parameters = child(root, "params").into_iter().flat_map(elements);
    let values: Option<_> = parameters.map(|parameter| read(child(parameter, "value")?)).collect();
    Ok((method.trim().to_owned(), values.ok_or("a parameter has no valid value")?))
}

fn elements<'a>(node: Node<'a, 'a>) -> impl Iterator<Item = Node<'a, 'a>> {
    node.children().filter(Node::is_element)
}

fn child<'a>(node: Node<'a, 'a>, name: &str) -> Option<Node<'a, 'a>> {
    elements(node).find(|child| child.has_tag_name(name))
}

/// Reads an element `value`.
fn read(value: Node<'_, '_>) -> Option<Value> {
    if value.ancestors().count() > MAX_DEPTH {
        return None;
    }
    let typed = value.first_element_child().unwrap_or(value);
    let text = typed.text().unwrap_or_default();
    match typed.tag_name().name() {
        "value" | "string" => Some(text.into()),
        "int" | "i4" | "i8" => text.trim().parse::<i64>().ok().map(Value::from),
        "boolean" => Some((text.trim() == "1").into()),
        "array" => elements(child(typed, "data")?).map(read).collect(),
        "struct" => elements(typed).map(read_member).collect(),
        _ => None,
    }
}

/// Reads the name and the value of a member of a struct.
fn read_member(member: Node<'_, '_>) -> Option<(String, Value)> {
    let name = child(member, "name")?.text()?;
    let value = read(child(member, "value")?)?;
    Some((name.to_owned(), value))
}

pub fn call(method: &str, parameters: &[Value]) -> String {
    let parameters: String = parameters.iter().map(|value| format!("<param>{}</param>", write(value))).collect();
    format!("<methodCall><methodName>{method}</methodName><params>{parameters}</params></methodCall>")
}

pub fn response(result: &Result<Value, Fault>) -> String {
    let content = match result {
        Ok(value) => format!("<params>\n<param>\n{}</param>\n</params>", write(value)),
        Err(fault) => format!("<fault>\n{}</fault>", write(&fault.value())),
    };
    format!("<?xml version='1.0'?>\n<methodResponse>\n{content}\n</methodResponse>\n")
}

/// Writes an element `value`, with Python's line breaks, on which scripts with `grep` rely.
fn write(value: &Value) -> String {
    let content = match value {
        Value::Null => "<string></string>".to_owned(),
        Value::Bool(flag) => format!("<boolean>{}</boolean>", u8::from(*flag)),
        Value::Number(number) => format!("<int>{number}</int>"),
        Value::String(text) => format!("<string>{}</string>", escape(text)),
        Value::Array(items) => format!("<array><data>\n{}</data></array>", items.iter().map(write).collect::<String>()),
        Value::Object(members) => {
            let member = |(name, value): (&String, _)| {
                format!("<member>\n<name>{}</name>\n{}</member>\n", escape(name), write(value))
            };
            format!("<struct>\n{}</struct>", members.iter().map(member).collect::<String>())
        }
    };
    format!("<value>{content}</value>\n")
}

/// XML cannot carry most control characters, such as those of a coloured log.
fn escape(text: &str) -> String {
    let is_invalid =
        |letter: char| letter < ' ' && !"\t\n\r".contains(letter) || matches!(letter, '\u{fffe}' | '\u{ffff}');
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace(is_invalid, "\u{fffd}")
}
