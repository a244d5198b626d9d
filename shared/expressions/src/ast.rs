//! The tree that is evaluated. Every name in it is known, every function exists and has the right
//! number of arguments, so the evaluator faults over values only.

/// One parsed expression with what it refers to.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) root: ExprNode,
    pub(crate) references: crate::References,
}

#[derive(Debug)]
pub(crate) enum ExprNode {
    Literal(Literal),
    Read(ContextPath),
    /// `has()` of a place that may be missing.
    HasPath(ContextPath),
    /// A variable of an enclosing loop, by its position from the outermost.
    Variable(usize),
    Field(Box<ExprNode>, String),
    Has(Box<ExprNode>, String),
    Index(Box<ExprNode>, Box<ExprNode>),
    List(Vec<ExprNode>),
    Map(Vec<(ExprNode, ExprNode)>),
    Not(Box<ExprNode>),
    Negate(Box<ExprNode>),
    /// All terms of a run of `&&`, or of `||`.
    Logic(LogicOperator, Vec<ExprNode>),
    /// Binary operators applied from left to right. Flat, so that its length costs no stack.
    Chain(Box<ExprNode>, Vec<(BinaryOperator, ExprNode)>),
    Conditional(Box<[ExprNode; 3]>),
    Call(BuiltinFunction, Vec<ExprNode>),
    Matches(Box<ExprNode>, crate::patterns::Pattern),
    Loop(Box<LoopNode>),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    UInt(u64),
    Double(f64),
    Text(String),
}

/// Something the context holds, by its literal name.
#[derive(Debug)]
pub(crate) enum ContextPath {
    Input,
    Failure,
    Effect,
    Each,
    Local(&'static str),
    PlanDir,
    StepStatus(String),
    StepOutput(String),
    ArtifactBytes(String),
    ArtifactSha256(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogicOperator {
    And,
    Or,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinaryOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
}

impl BinaryOperator {
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            BinaryOperator::Add => "+",
            BinaryOperator::Subtract => "-",
            BinaryOperator::Multiply => "*",
            BinaryOperator::Divide => "/",
            BinaryOperator::Remainder => "%",
            BinaryOperator::Equal => "==",
            BinaryOperator::NotEqual => "!=",
            BinaryOperator::Less => "<",
            BinaryOperator::LessOrEqual => "<=",
            BinaryOperator::Greater => ">",
            BinaryOperator::GreaterOrEqual => ">=",
            BinaryOperator::In => "in",
        }
    }
}

/// A function; the target of a member call is its first argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BuiltinFunction {
    Size,
    String,
    Int,
    UInt,
    Double,
    Contains,
    StartsWith,
    EndsWith,
    Trim,
    Split,
    Join,
    UrlEncode,
}

#[derive(Debug)]
pub(crate) struct LoopNode {
    pub(crate) kind: LoopKind,
    pub(crate) range: ExprNode,
    /// The filter of `map(x, filter, body)`.
    pub(crate) filter: Option<ExprNode>,
    pub(crate) body: ExprNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoopKind {
    All,
    Exists,
    ExistsOne,
    Map,
    Filter,
}

impl ExprNode {
    /// The text of a path, for faults: `input.a.b`; other nodes have no short name.
    pub(crate) fn path(&self) -> String {
        match self {
            ExprNode::Read(place) | ExprNode::HasPath(place) => place.path(),
            ExprNode::Field(operand, field) | ExprNode::Has(operand, field) => {
                format!("{}.{field}", operand.path())
            }
            ExprNode::Index(operand, index) => match &**index {
                ExprNode::Literal(Literal::Int(position)) => {
                    format!("{}[{position}]", operand.path())
                }
                ExprNode::Literal(Literal::Text(key)) => format!("{}[{key:?}]", operand.path()),
                _ => format!("{}[…]", operand.path()),
            },
            _ => "the value".into(),
        }
    }
}

impl ContextPath {
    pub(crate) fn path(&self) -> String {
        match self {
            ContextPath::Input => "input".into(),
            ContextPath::Failure => "failure".into(),
            ContextPath::Effect => "effect".into(),
            ContextPath::Each => "each".into(),
            ContextPath::Local(name) => (*name).into(),
            ContextPath::PlanDir => "plan.dir".into(),
            ContextPath::StepStatus(step) => format!("steps[{step:?}].status"),
            ContextPath::StepOutput(step) => format!("steps[{step:?}].output"),
            ContextPath::ArtifactBytes(key) => format!("artifacts[{key:?}].bytes"),
            ContextPath::ArtifactSha256(key) => format!("artifacts[{key:?}].sha256"),
        }
    }
}
