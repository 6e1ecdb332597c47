//! A download in progress, and the route to its server.

/// How a web server is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Through the proxy that the environment or node.yaml names, if any.
    Environment,
    /// Without a proxy, which could not reach the mesh.
    Direct,
    /// Without a proxy, to one of many peers that have the file. The timeout for the connection is short.
    Peer,
}

/// Reads the next bytes of a file, and returns their number, which is 0 at its end. The error has cause and remedy.
type ReadChunk = dyn FnMut(&mut [u8]) -> base::Result<usize>;

/// A file that is being read or downloaded.
pub struct Stream {
    /// Its size, if that is known.
    pub total: Option<u64>,
    /// Reads its next bytes.
    pub read: Box<ReadChunk>,
}
