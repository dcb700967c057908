<?xml version="1.0" encoding="UTF-8"?>
<ruleset name="Mortise" xmlns="http://pmd.sourceforge.net/ruleset/2.0.0">
  <description>PMD's recommended rules, with the exceptions below.</description>
  <rule ref="rulesets/java/quickstart.xml">
    <!-- PMD runs without a class path, so it cannot recognize the enums of other files. -->
    <exclude name="CompareObjectsWithEquals"/>
    <!-- It also reports resources that another object owns. -->
    <exclude name="CloseResource"/>
    <!-- A client shares state between threads, and must survive any exception of a callback. -->
    <exclude name="AvoidUsingVolatile"/>
    <exclude name="AvoidCatchingGenericException"/>
    <!-- Tests use loopback addresses, and programs of one file have no package. -->
    <exclude name="AvoidUsingHardCodedIP"/>
    <exclude name="NoPackage"/>
    <!-- These prescribe a style that the SDK does not follow. -->
    <exclude name="AssignmentInOperand"/>
    <exclude name="LiteralsFirstInComparisons"/>
    <exclude name="LooseCoupling"/>
    <exclude name="UncommentedEmptyMethodBody"/>
    <!-- These are configured below. -->
    <exclude name="EmptyCatchBlock"/>
    <exclude name="UnusedLocalVariable"/>
  </rule>
  <rule ref="category/java/errorprone.xml/EmptyCatchBlock">
    <properties>
      <property name="allowCommentedBlocks" value="true"/>
    </properties>
  </rule>
  <rule ref="category/java/bestpractices.xml/UnusedLocalVariable">
    <properties>
      <!-- A try statement holds a lock through a variable that its body need not use. -->
      <property name="violationSuppressXPath" value="ancestor::Resource"/>
    </properties>
  </rule>
</ruleset>
