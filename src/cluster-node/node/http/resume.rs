//! Reads the body of a download, and continues it on a new connection after an interruption.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use log::info;
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body, BodyReader, Error, Timeout};

use super::stream::Route;
use config::url::Url;

/// Size limit for a download: the size of the ESP, which no image can exceed.
pub(super) const MAX_FILE_BYTES: u64 = 512 << 20;
/// Timeout for a download from a peer, or in a rollout, whose coordinator waits a minute longer.
pub(super) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(14 * 60);
/// How long a server may be unreachable in the middle of a download. A home router reboots within this time.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// How many times in a row a download is resumed without getting a new byte.
const MAX_FRUITLESS_ANSWERS: u32 = 3;

/// Why a download has failed.
pub(super) enum Broken {
    Transfer(Error),
    /// The server has another file than at the start.
    Changed,
}

impl From<Error> for Broken {
    fn from(error: Error) -> Broken {
        Broken::Transfer(error)
    }
}

struct Request {
    agent: Agent,
    url: Url,
    route: Route,
    began: Instant,
}

impl Request {
    /// Requests the file from the byte `offset` on. It starts at the first URL, because a redirect's target may expire.
    fn send(&self, offset: u64) -> Result<Response<Body>, Error> {
        let time_left = if self.route == Route::Environment {
            None
        } else {
            Some(DOWNLOAD_TIMEOUT.checked_sub(self.began.elapsed()).ok_or(Error::Timeout(Timeout::Global))?)
        };

        let mut request = self.agent.get(self.url.location()).config().timeout_global(time_left).build();
        if let Some(credentials) = self.url.credentials() {
            request = request.header("Authorization", format!("Basic {}", STANDARD.encode(credentials)));
        }
        if offset > 0 {
            request = request.header("Range", format!("bytes={offset}-"));
        }
        request.call()
    }

    /// Like [`Request::send`], but waits for the end of an outage.
    fn send_with_retries(&self, offset: u64) -> Result<Response<Body>, Error> {
        let began = Instant::now();
        loop {
            match self.send(offset) {
                Err(error) if self.is_transient(&error) && began.elapsed() < OUTAGE_TIMEOUT => {
                    std::thread::sleep(RETRY_DELAY)
                }
                result => return result,
            }
        }
    }

    fn is_transient(&self, error: &Error) -> bool {
        match error {
            // There is no retry, because another peer has the file, too.
            _ if self.route == Route::Peer => false,
            // In a rollout, a refused connection is final: the server has exited with its coordinator, and the next
            // coordinator uses another port.
            Error::Io(error) if self.route == Route::Direct && error.kind() == io::ErrorKind::ConnectionRefused => {
                false
            }
            Error::Io(_) => true,
            Error::Timeout(timeout) => *timeout != Timeout::Global,
            Error::StatusCode(code) => matches!(code, 408 | 429 | 500 | 502..=504),
            error => matches!(error, Error::HostNotFound | Error::ConnectionFailed | Error::ConnectProxyFailed(_)),
        }
    }
}

/// A download in progress.
pub(super) struct Download {
    request: Request,
    body: BodyReader<'static>,
    pub total: Option<u64>,
    done: u64,
    /// The number of bytes that `body` repeats, because the server ignores `Range`.
    repeated: u64,
}

impl Download {
    pub fn start(agent: Agent, url: Url, route: Route) -> Result<Download, Broken> {
        let request = Request { agent, url, route, began: Instant::now() };
        let body = request.send(0)?.into_body();
        let total = body.content_length();
        check_size(total.unwrap_or_default())?;
        Ok(Download { request, body: body.into_reader(), total, done: 0, repeated: 0 })
    }

    /// Reads the next bytes, and returns their number, which is 0 at the end.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Broken> {
        for _ in 0..MAX_FRUITLESS_ANSWERS {
            match self.read_body(buffer) {
                Err(error) if self.request.is_transient(&error) => self.resume()?,
                result => return Ok(result?),
            }
        }
        Ok(self.read_body(buffer)?)
    }

    fn read_body(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        // Discards the bytes that the caller already has.
        let discarded = io::copy(&mut self.body.by_ref().take(self.repeated), &mut io::sink())?;
        self.repeated -= discarded;

        let count = self.body.read(buffer)?;
        let is_incomplete = self.repeated > 0 || self.total.is_some_and(|total| self.done < total);
        if count == 0 && is_incomplete {
            return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        self.done += count as u64;
        check_size(self.done).map(|()| count)
    }

    /// Requests the rest of the file. To detect a changed file it compares only the size, because mirrors differ in
    /// their ETags. The caller verifies the content.
    fn resume(&mut self) -> Result<(), Broken> {
        info!("the download was interrupted after {} bytes; resuming it", self.done);
        let response = self.request.send_with_retries(self.done)?;
        let (start, total) = match response.status() {
            StatusCode::PARTIAL_CONTENT => content_range(&response).ok_or(Broken::Changed)?,
            _ => (0, response.body().content_length()),
        };
        if let (Some(now), Some(before)) = (total, self.total)
            && now != before
        {
            return Err(Broken::Changed);
        }
        self.repeated = self.done.checked_sub(start).ok_or(Broken::Changed)?;
        self.body = response.into_body().into_reader();
        Ok(())
    }
}

fn check_size(bytes: u64) -> Result<(), Error> {
    if bytes > MAX_FILE_BYTES { Err(Error::BodyExceedsLimit(MAX_FILE_BYTES)) } else { Ok(()) }
}

/// The start and the size of the file in `Content-Range: bytes START-END/SIZE`.
fn content_range(response: &Response<Body>) -> Option<(u64, Option<u64>)> {
    let range = response.headers().get("Content-Range")?.to_str().ok()?.strip_prefix("bytes ")?;
    let (start, _) = range.split_once('-')?;
    let (_, size) = range.split_once('/')?;
    Some((start.parse().ok()?, size.parse().ok()))
}
