/** Auto-configuration, a health check and metrics for Spring Boot. */
package io.github.mortiselock.boot;
