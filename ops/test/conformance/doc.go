// Package conformance tests the SDKs as real processes.
//
//   - TestContract runs one table of scenarios against the public API of every SDK; see docs/reference/sdks.md.
//   - TestRedisOutage is one of those scenarios, for the gate.
//   - TestMixedGroup shares partitions among the workers of all SDKs.
//   - TestFastCapacity requires that a client refuses more fast locks than it can renew, and keeps the fast locks that
//     it has.
//   - TestForcedReleaseIsNoticed requires that a client learns of a forced release long before its next renewal.
//   - TestConformance injects faults of the cluster, and passes the history to package checker.
//   - TestNetwork covers faults of DNS and of a client's links, as well as cancellation, shutdown and a disaster
//     recovery.
//   - TestLinks requires that the SDKs keep their locks while one link between nodes drops all packets.
//   - TestLateRenewals requires that the SDKs keep their locks under faults that no server diagnoses or repairs.
//   - TestSurvival cuts off, kills and removes a region while locks with the survival goal region are held.
//   - TestManyWaits requires that one gateway with default limits takes 50,000 waits from a client.
//   - TestFullGatewayDeliversGrants requires that waiters get their grants through a gateway that other waits fill.
//   - TestBursts starts thousands of calls at once in a process that must keep another lock.
//   - TestOverload offers three times the sustainable rate.
//   - TestDeadShard requires that calls for a shard without a quorum displace neither other calls nor renewals.
//   - TestCuts ends connections by a proxy, by reloads of nginx and by a rolling restart.
//   - TestCredentials uses tokens that expire or are revoked while their connections are open.
//   - TestDials counts the connections that the SDKs open during short and long outages.
//   - TestProxies runs the SDKs through nginx and HAProxy, as docs/operate/proxies.md configures them.
//   - TestKilledRunner requires that the server of a test helper ends with its test runner.
//   - TestSuspension covers each way in which a suspension ends, after an outage and after a recovery.
//   - TestRenewals checks that the cost of renewals depends neither on the number of locks nor on other calls.
//   - TestCosts counts the commands and sessions that short locks and waits need.
//   - TestFeatures is the benchmark of `make bench-features`, and runs only with -features.
//   - TestFleetOfClients holds 200,000 locks through a node restart, and TestFleetOfWaiters has 10,000 waiters.
//   - TestGuides runs every example of the Python and TypeScript guides.
//   - TestReservationGuide kills a Celery task and runs a CI pipeline. TestReservationCommands checks exit codes.
//   - TestSDKs runs the unit tests and the guides of the Python and TypeScript SDKs, and TestPackages runs their
//     linters.
//
// TestConformance, TestNetwork, TestSDKs and the tests listed from TestBursts to TestCredentials use TLS. Most other
// tests inspect the traffic, and therefore do not use TLS. The flag -sdks selects the drivers, as in
// -sdks=python,asyncio.
//
// # Drivers
//
// The drivers of TestContract make single calls on many clients, and contract_protocol_linux_test.go defines their
// protocol. Tests with one client per process use the protocol below, which records when a client acts as holder.
//
// A driver is a program that wraps one client. Its arguments are the client name and the TTL in milliseconds; all other
// settings come from the SDK's environment variables. It reads commands from stdin and writes events to stdout, as
// lines of JSON. Its first event is {"event":"started"}. At the end of the input it closes the client, without
// releasing anything itself, and exits. Acquires run concurrently.
//
//	{"id":1,"op":"acquire","name":"job","mode":"counted","limit":2,"timeout_ms":500,"try":false,"signal":false}
//	{"id":1,"op":"release"}
//
// With "try" the acquire does not queue, and "min_hold_ms" and "max_hold_ms" bound its hold. "max_suspend_ms" and
// "continue_fenced" select a suspension. A release that precedes the grant cancels the acquire, if the SDK can do that.
//
// The other events have "id", "event", and "at_us", which is CLOCK_MONOTONIC in microseconds. A non-empty "error" fails
// the test. An acquire yields either the single event "abandoned", or the other events below in the listed order:
//
//	abandoned  The acquire was cancelled, or not granted within timeout_ms.
//	granted    The acquire returned "token". "lost" is set if the grant was not valid after at_us, as after a pause.
//	suspect    The SDK warned of late renewals. This occurs any number of times.
//	suspended  The grant stopped being valid, but may resume; at_us is as for "ended".
//	resumed    It is valid again, with "token". Both events occur any number of times.
//	ended      The client stopped acting as holder, after a loss or the release command. With "signal", at_us is the
//	           time of that notification. Otherwise the driver checks the grant's validity every 10 ms, and at_us is
//	           the time before the last check that succeeded. A loss has a "reason", such as "deadline".
//	released   The SDK's release returned. It was "confirmed" by the service, or reported the grant as "lost".
package conformance
