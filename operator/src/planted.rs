//! Deliberately planted bugs, which prove that the search in `tests/cluster/search` detects them.
//!
//! Without the feature `planted-bugs`, which only tests enable, every such condition is a constant
//! `false`. With it, a bug holds for the current thread.

/// A protection that is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Owner references are removed from PVCs only while the cluster is running normally.
    RetainOnlyWhileRunning,
    /// The disruption budget stays open while replicas are rebuilt.
    BudgetTrustsReadiness,
    /// A pod may take a member's Kubernetes node, join, and stay.
    AllowDisplacement,
    /// A node may stop although another one's disk is full.
    IgnoreFullDisks,
    /// Settings are not checked, and a StatefulSet gets every new template at once.
    TrustNewTemplates,
    /// A volume whose PVC is being deleted counts as sound.
    IgnoreDeletedClaims,
    /// A recovery is offered in every state, and its annotation counts in later ones.
    KeepConfirmations,
    /// Copies and sites are removed without a confirmation.
    RemoveUnasked,
    /// Pods that a quota refuses go unnoticed.
    IgnoreQuotas,
    /// A recreated resource may open a cluster that was locked.
    ForgetProtection,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static CURRENT: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "planted-bugs")]
pub fn install(bug: Option<Bug>) {
    CURRENT.set(bug);
}

#[cfg(feature = "planted-bugs")]
pub(crate) fn is_planted(bug: Bug) -> bool {
    CURRENT.get() == Some(bug)
}

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is_planted(_: Bug) -> bool {
    false
}
