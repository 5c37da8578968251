//! What a row of the table of requests says, and how its function is called.

use std::time::Duration;

use proglog_kafka::protocol::{Api, Request};

use super::WAIT_MAX;

/// A request that names no time waits this long for nodes that are late: what most clients allow, less the way back.
const WAIT_USUAL: Duration = Duration::from_secs(25);
/// A look at partitions waits less, or one without a majority would hold up all others.
const WAIT_FOR_ONE_OF_MANY: Duration = Duration::from_secs(3);
/// Answers that are no larger do not count as memory.
pub(super) const UNCOUNTED_BYTES: usize = 64 << 10;

/// Who can send a kind of request. Its function then asks for the right to each topic or group that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rights {
    /// Also a stranger. It hears of no topic and no other node, but gets an error that its user understands.
    Open,
    /// A client that has logged in, by the rules that this node knows.
    Known,
    /// The same by the rules of this moment, since it changes topics, rules or groups as a whole.
    Fresh,
}

pub(super) struct Row {
    pub(super) api: Api,
    pub(super) rights: Rights,
    /// It changes nothing, and its answer can be much larger than it is. So that is made again if there is no memory for it.
    pub(super) can_repeat: bool,
    /// It looks at many partitions, and waits only briefly for each.
    pub(super) is_brief: bool,
}

impl Row {
    pub(super) const fn of<R: Request>(first: i16, last: i16, rights: Rights) -> Row {
        assert!(
            first == *R::API.versions.start() && last == *R::API.versions.end(),
            "its message has other versions"
        );
        Row { api: R::API, rights, can_repeat: false, is_brief: false }
    }
}

/// How long a request may wait for other nodes.
pub(super) fn time_of(request: &impl Request, is_brief: bool) -> Duration {
    let usual = if is_brief { WAIT_FOR_ONE_OF_MANY } else { WAIT_USUAL };
    request.timeout_ms().map_or(usual, |ms| Duration::from_millis(ms.max(0) as u64).min(WAIT_MAX))
}

/// Makes `REQUESTS` of a table, and `answer`, which begins to answer a request by its row.
macro_rules! requests {
    ($($request:ty, $first:literal..=$last:literal, $rights:ident $(, $flag:ident)* => $how:ident($($function:path)?);)*) => {
        static REQUESTS: &[Row] = &[$(Row { $($flag: true,)* ..Row::of::<$request>($first, $last, Rights::$rights) },)*];

        async fn answer(
            context: &Context,
            row: &'static Row,
            asked: Asked,
            body: Bytes,
            taken: &mut Option<Taken>,
        ) -> Result<Response, Fault> {
            match row.api.key {
                $(key if key == <$request>::API.key => handle!($how($($function)?) $request, context row asked body taken),)*
                _ => unreachable!("each row has an arm"),
            }
        }
    };
}

/// The ways in which a function is called. Most requests take `calls`.
macro_rules! handle {
    // `Login` takes these before they get here.
    (logs_in() $($unused:tt)*) => {
        Ok(Box::pin(async { Err(Refused::OutOfTurn) }))
    };
    // It runs before the next request is read, and returns the future of its answer.
    (begins($function:path) $request:ty, $context:ident $row:ident $asked:ident $body:ident $taken:ident) => {{
        let (frame_bytes, request) = ($body.len(), <$request>::decode($body, $asked.version)?);
        Ok($function($context, $asked, request, frame_bytes, $taken.take()).await)
    }};
    // It forms the frame of its answer, and takes the memory for it.
    (answers($function:path) $request:ty, $context:ident $row:ident $asked:ident $body:ident $taken:ident) => {{
        let (context, request) = ($context.clone(), <$request>::decode($body, $asked.version)?);
        Ok(Box::pin(async move { Ok(Some($function(&context, &$asked, request).await)) }))
    }};
    // As `calls`, and it also hears who has sent the request, and in which version.
    (calls_with_asked($function:path) $request:ty, $context:ident $row:ident $asked:ident $body:ident $taken:ident) => {
        handle!(calls($function, $asked) $request, $context $row $asked $body $taken)
    };
    // It gets the request, and returns the response.
    (calls($function:path $(, $also:ident)?) $request:ty, $context:ident $row:ident $asked:ident $body:ident $taken:ident) => {{
        let (context, request) = ($context.clone(), <$request>::decode($body, $asked.version)?);
        Ok(Box::pin(async move {
            // All of it moves here: the request is timed until its answer is made.
            let $asked = &$asked;
            let deadline = Instant::now() + time_of(&request, $row.is_brief);
            if $row.rights == Rights::Fresh {
                waiting_until(deadline, context.node.authorizer().hear_present_rules()).await.map_err(Refused::Meta)?;
            }
            let (mut request, mut taken) = (request, context.budget.take_answer(0).await);
            loop {
                let again = $row.can_repeat.then(|| request.clone());
                let frame = {
                    let answering = waiting_until(deadline, $function(&context, $($also,)? request));
                    let response = on_behalf_of(Arc::clone(&context.caller), answering).await;
                    encode_response::<$request>(&response, $asked.version, $asked.correlation_id)
                };
                let bytes = frame.remaining();
                if bytes < UNCOUNTED_BYTES || context.budget.grow_answer(&mut taken, bytes) {
                    return Ok(Some(Answer::holding(frame, Some(taken))));
                }
                let Some(again) = again else {
                    let borrowed = context.budget.borrow_for_answer(bytes).ok_or(Refused::Busy)?;
                    return Ok(Some(Answer::holding(frame, Some(borrowed))));
                };
                // It is made again when there is room for it, and takes none until then.
                drop((frame, taken));
                request = again;
                taken = context.budget.take_answer(bytes).await;
            }
        }))
    }};
}

pub(super) use {handle, requests};
