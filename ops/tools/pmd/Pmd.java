import java.io.PrintWriter;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.List;
import net.sourceforge.pmd.PMDConfiguration;
import net.sourceforge.pmd.PmdAnalysis;
import net.sourceforge.pmd.renderers.TextRenderer;
import net.sourceforge.pmd.reporting.Report;

/** Usage: Pmd RULESET FILE... Exits with status 1 if a file violates a rule or cannot be analyzed. */
final class Pmd {
  private Pmd() {}

  public static void main(String[] args) {
    PMDConfiguration config = new PMDConfiguration();
    config.addRuleSet(args[0]);
    config.setSourceEncoding(StandardCharsets.UTF_8);
    config.setIgnoreIncrementalAnalysis(true);
    config.setInputPathList(List.of(args).subList(1, args.length).stream().map(Path::of).toList());
    TextRenderer renderer = new TextRenderer();
    renderer.setWriter(new PrintWriter(System.out, true, StandardCharsets.UTF_8));
    try (PmdAnalysis pmd = PmdAnalysis.create(config)) {
      pmd.addRenderer(renderer);
      Report report = pmd.performAnalysisAndCollectReport();
      if (!report.getViolations().isEmpty()
          || !report.getProcessingErrors().isEmpty()
          || pmd.getReporter().numErrors() > 0) {
        System.exit(1);
      }
    }
  }
}
