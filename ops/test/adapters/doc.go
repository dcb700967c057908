// Package adapters tests the Java SDK and the adapters for other frameworks against real servers. TestJava runs the
// JUnit tests of sdk/java, TestJavaGuide the programs of its guide, and TestSpringBoot and TestKubernetesElection
// whole applications under faults. The tests need a JDK, Maven, PostgreSQL and MariaDB, and download the frameworks.
package adapters
