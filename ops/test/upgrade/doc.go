// Package upgrade tests this build with the clusters, data and clients of the last release.
//
//   - TestUpgradeAfterStop stops all servers of a released cluster, and starts them with this build.
//   - TestRollingUpgrade upgrades a released cluster, rolls it back, upgrades it again and finalizes, while clients of
//     the four released SDKs hold locks.
//   - TestReturnAfterFinalization replaces a cluster of this build by a released cluster, from an export.
//   - TestSettingsAcrossUpgrade changes the settings with the CLIs of both builds.
//   - TestPoolBesideRelease and TestGroupBesideRelease mix the callers of both builds.
//   - TestRecordedData starts this build on the recorded directories of each cluster version.
//   - TestPrereleaseDeparture and TestReplayDiffers start this build on logs that a build before 0.1.0 began.
//
// Except for TestRecordedData, the tests build earlier commits from the repository's history, which a shallow clone
// lacks. A rolling upgrade starts only from a finalized cluster of the last release.
//
// The tests of upgrades and of recorded data share one description of a cluster's past, startWithPast, and one check
// of it, checkPast. The past consists of changes of hosts and of eras. An era is one admin change of every kind, and
// one lock in every state, under a prefix of its own. From cluster version 2, an era also has a team, a take-over and a
// nonce. From version 3, it has limits as settings, and the starts of its reservations. The tests add an era after each
// upgrade and while the builds are mixed.
//
// An archive in testdata is never changed. With -baselines, TestRecordedData adds the archive of this build's newest
// cluster version, if it is missing. The checks must therefore keep passing for the eras of the existing archives.
//
// List each feature that needs the finalization in gatedFeatures.
package upgrade
