//! The sealed orders with which `node-agent expel` of version 0.1.0b changes the key of one node. This node sends
//! orders to such nodes, and executes theirs.

use zeroize::Zeroizing;

use super::secret::Secret;
use mesh::Expulsion;

/// What a node is to do with the new key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderStep {
    /// Accept messages that are encrypted with it.
    Hear,
    /// Use it to encrypt.
    Use,
    /// Make it the only key.
    Alone,
    /// Sent to the expelled node, without a key: informs it of its expulsion.
    Farewell,
}

impl OrderStep {
    const ALL: [OrderStep; 4] = [OrderStep::Hear, OrderStep::Use, OrderStep::Alone, OrderStep::Farewell];

    /// The word for it in an order, and in gossip's request `own-key`.
    pub const fn word(self) -> &'static str {
        match self {
            OrderStep::Hear => "hear",
            OrderStep::Use => "use",
            OrderStep::Alone => "alone",
            OrderStep::Farewell => "farewell",
        }
    }
}

/// An order.
#[derive(Debug, PartialEq, Eq)]
pub struct Order {
    pub step: OrderStep,
    /// The new key; `None` in a farewell.
    pub key: Option<Secret>,
    /// The expelled identity, if it is known.
    pub expelled: Option<Expulsion>,
}

impl Order {
    /// The plain text: step and key, then the expelled identity as a line of the file `expelled`.
    pub fn text(&self) -> Zeroizing<String> {
        let line = self.expelled.as_ref().map(ToString::to_string).unwrap_or_default();
        let key = self.key.as_ref().map(Secret::text).unwrap_or_default();
        Zeroizing::new(format!("{} {}\n{line}", self.step.word(), key.as_str()))
    }

    pub fn parse(text: &[u8]) -> Option<Order> {
        let (head, line) = std::str::from_utf8(text).ok()?.split_once('\n')?;
        let (word, key) = head.split_once(' ')?;
        let step = OrderStep::ALL.into_iter().find(|step| step.word() == word)?;
        let key = if step == OrderStep::Farewell { None } else { Some(Secret::parse(key)?) };
        let expelled = if line.is_empty() { None } else { Some(line.parse().ok()?) };
        Some(Order { step, key, expelled })
    }
}

#[cfg(test)]
mod tests {
    use super::{Order, OrderStep, Secret};
    use mesh::{Expulsion, Identity};

    #[test]
    fn an_order_is_read_as_it_is_written_and_fits_a_query() {
        let identity = Identity::from_seed(&[3; 32]);
        let node_id = identity.node_id().clone();
        let key = identity.wireguard_key();
        let longest = Expulsion { node_id, key, at: 1_798_000_000, by: "b".repeat(63), name: "n".repeat(63) };

        for step in OrderStep::ALL {
            for expelled in [None, Some(longest.clone())] {
                let key = if step == OrderStep::Farewell { None } else { Secret::new(&[7; 32]) };
                let order = Order { step, key, expelled };
                let length = order.text().len();
                assert!(length < 400, "{length}");
                assert_eq!(Order::parse(order.text().as_bytes()), Some(order));
            }
        }

        for wrong in ["", "farewell ", "forget a2V5\n", "use a2V5\n", "farewell \nnode3"] {
            assert_eq!(Order::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
