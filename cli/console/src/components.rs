//! Components of pages: the layout, tables, forms, configs, numbers, times and charts.

pub(crate) mod chart;
pub(crate) mod form;
pub(crate) mod layout;
pub(crate) mod number;
pub(crate) mod table;
pub(crate) mod time;
